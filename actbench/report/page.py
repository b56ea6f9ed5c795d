"""Writes the report of a set of runs: a self-contained HTML page, a Markdown version, and the tables as files."""

import base64
import hashlib
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from importlib.resources import files
from pathlib import Path

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup

from actbench.analysis.approximation import StoredFits
from actbench.analysis.results import Results
from actbench.errors import strip_control_chars
from actbench.report.answers import answers, model_sizes, study_note
from actbench.report.caveats import caveats
from actbench.report.claims import JudgedClaim, judged_claims
from actbench.report.ending import further_answers
from actbench.report.figures.colours import activation_colours
from actbench.report.methods import Methods, methods
from actbench.report.numbers import Bold, plural
from actbench.report.sections import Picture, Section, sections
from actbench.report.spelling import Verbatim
from actbench.report.tables.table import Table, markdown
from actbench.store.atomic import write_json, write_text


@dataclass(frozen=True)
class Report:
    """The contents of a report, in the order in which it shows them."""

    title: str
    about: list[str]  # paragraphs
    note: str
    claims: list[JudgedClaim]
    answers: list[str]
    caveats: list[str]
    sections: list[Section]
    methods: Methods | None  # it opens the section "methods"


def write_report(folder: Path, results: Results, fitted: StoredFits | None = None) -> None:
    """Writes report.html, report.md, figures/, tables/, tables.json, methods.md and methods.tex into `folder`.

    The same runs always give the same bytes. `fitted` holds the errors of small networks that were fitted to smooth
    functions (see analysis/approximation.py).
    """
    plan = results.plan
    report = Report(
        title=plan.title,
        about=_paragraphs(plan.about),
        note=study_note(results),
        claims=judged_claims(results),
        answers=[*answers(results), *further_answers(results)],
        caveats=caveats(results),
        sections=sections(results, folder, fitted),
        methods=methods(results),
    )
    (folder / "tables").mkdir(parents=True, exist_ok=True)
    write_text(folder / "report.html", _html(report, folder, activation_colours(results)))
    write_text(folder / "report.md", _markdown(report))
    if report.methods is not None:
        write_text(folder / "methods.md", report.methods.to_markdown())
        write_text(folder / "methods.tex", report.methods.to_latex())

    items = [item for section in report.sections for item in section.items]
    tables = [item for item in items if isinstance(item, Table)]
    figures = [item.file for item in items if isinstance(item, Picture) and not item.problem]
    written = [*figures, *(f"{file.removesuffix('.svg')}.pdf" for file in figures)]
    written += _write_tables(tables, folder, [model_sizes(results), Verbatim(report.note)])
    for file in _files_of_last_report(folder) - set(written):
        (folder / file).unlink(missing_ok=True)
    write_json(folder / "tables.json", {**_facts(report, results, tables), "files": written})


def _facts(report: Report, results: Results, tables: Sequence[Table]) -> dict[str, object]:
    claims = [claim.facts() for claim in report.claims]
    return {
        "title": results.plan.title,
        "about": results.plan.about,
        "baseline": results.baseline if isinstance(results.baseline, str) else results.baseline.usual,
        "baselines": {setup.model: results.baseline_name(setup) for setup in results.sides},
        "chosen": list(results.chosen),
        "claim": claims[0] if claims else None,
        "claims": claims,
        "caveats": report.caveats,
        "tables": [table.to_json() for table in tables if not table.name.startswith("setup")],
        "setup": [table.to_json() for table in tables if table.name.startswith("setup")],
    }


def _paragraphs(text: str) -> list[str]:
    """Splits a text at its empty lines, and puts each paragraph on one line."""
    paragraphs = re.split(r"\n\s*\n", text)
    return [" ".join(paragraph.split()) for paragraph in paragraphs if paragraph.strip()]


def _write_tables(tables: Sequence[Table], folder: Path, context: Sequence[str]) -> list[str]:
    """Writes each table as CSV and, except for the list of runs, as LaTeX. Returns the file names.

    The LaTeX also gets the notes in `context`, because a table in a paper is read without the rest of the report.
    """
    contents = {}
    for table in tables:
        if table.name != "runs":
            notes = (*table.notes, *filter(None, context))
            contents[f"tables/{table.name}.tex"] = replace(table, notes=notes).to_latex()
        contents[f"tables/{table.name}.csv"] = table.to_csv()
    for file, content in contents.items():
        write_text(folder / file, content)
    return list(contents)


def _files_of_last_report(folder: Path) -> set[str]:
    """Returns the tables and figures that the existing tables.json lists. Any other file belongs to the user."""
    try:
        listed = json.loads((folder / "tables.json").read_bytes())["files"]
        return {file for file in listed if re.fullmatch(r"(figures|tables)/[\w.-]+\.(svg|pdf|csv|tex)", file)}
    except OSError, ValueError, KeyError, TypeError:
        return set()


def _html(report: Report, folder: Path, colour_of: Mapping[str, str]) -> str:
    """Returns the HTML page, which needs no network and no other file."""

    def asset(name: str) -> Markup:
        return Markup(files("actbench.report").joinpath(name).read_text(encoding="utf-8").strip())

    def svg(file: str) -> Markup:
        text = (folder / file).read_text(encoding="utf-8")
        text = re.sub(r"<metadata>.*?</metadata>", "", text[text.index("<svg") :], flags=re.DOTALL)
        return Markup(re.sub(r'width="([\d.]+pt)"', r'\g<0> style="--width: \1"', text, count=1))

    environment = Environment(
        loader=PackageLoader("actbench.report", "."),
        autoescape=True,
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters.update(
        # Keeps short bracketed text, such as a confidence interval, on one line.
        no_break=lambda text: re.sub(r"[\[(][^\])]{,30}[\])]", lambda m: m[0].replace(" ", "\xa0"), text),
        svg=svg,
        plural=plural,
    )
    environment.tests["bold"] = lambda cell: isinstance(cell, Bold)
    script = asset("page.js")
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    page = environment.get_template("page.html.jinja").render(
        report=report, colour_of=colour_of, style=asset("page.css"), script=script, policy=f"'sha256-{digest}'"
    )
    return strip_control_chars(page) + "\n"


def _markdown(report: Report) -> str:
    """The report as GitHub's Markdown, with links to its figures. What the page shows collapsed is in an appendix."""
    main, appendix = [f"# {markdown(report.title)}", *map(markdown, report.about)], ["## Appendix"]
    if report.note:
        main.append(f"**{markdown(report.note)}**")
    for each in report.claims:
        main += [f"**Claim: {markdown(each.claim.text)}**", f"**{each.word.capitalize()}.**", _bullets(each.sentences)]
    main.append(_bullets(report.answers))
    for section in report.sections:
        main.append(f"## {section.heading}")
        if section.name == "methods":
            main += [report.methods.to_markdown().strip()] if report.methods else []
            main += ["### Caveats", _bullets(report.caveats)] if report.caveats else []
        for item in section.items:
            (appendix if item.detail else main).append(_item(item))
    return "\n\n".join(filter(None, [*main, *appendix])) + "\n"


def _bullets(sentences: Iterable[str]) -> str:
    return "\n".join(f"- {markdown(sentence)}" for sentence in sentences)


def _item(item: Table | Picture) -> str:
    if isinstance(item, Table):
        return item.to_markdown().strip()
    title = markdown(item.title)
    if item.problem:
        return f"**{title}**\n\n{markdown(item.problem)}"
    return f"**{title}**\n\n![{title}]({item.file})\n\n{markdown(item.caption)}"
