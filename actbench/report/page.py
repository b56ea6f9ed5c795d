"""Writes the report of a set of runs: a self-contained HTML page, a Markdown version, and the tables as files."""

import base64
import hashlib
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib.resources import files
from itertools import chain
from pathlib import Path

from jinja2 import Environment, PackageLoader, StrictUndefined
from markupsafe import Markup

from actbench.analysis.approximation import StoredFits
from actbench.analysis.baselines import Baseline
from actbench.analysis.claims import Claim, PlannedMean, Statement, preregistered_at
from actbench.analysis.cohorts import ANALYSIS, seed_key, size_with_gelu
from actbench.analysis.comparisons import Comparison, ComparisonSet, PlannedComparison, compare_runs
from actbench.analysis.exchange import ShorterRuns
from actbench.analysis.labels import label
from actbench.analysis.scaling import size_trends
from actbench.analysis.short_runs import link_short_runs
from actbench.analysis.verdicts import MARGIN
from actbench.errors import BadInput, strip_control_chars
from actbench.report.added import claims_on_added, namesake_notes
from actbench.report.caveats import caveats
from actbench.report.claims import PROVISIONAL, ClaimText, claim_text, late_changes
from actbench.report.evidence import evidence_table
from actbench.report.findings import describe_runs, findings
from actbench.report.methods import methods
from actbench.report.numbers import Bold, plural
from actbench.report.provenance import PROVENANCE
from actbench.report.scaling import trend_sentences
from actbench.report.sections import Contents, Picture, Section
from actbench.report.short_runs import length_notes, model_notes
from actbench.report.spelling import Verbatim
from actbench.report.tables.by_task import suite_tables
from actbench.report.tables.grids import edge_notes
from actbench.report.tables.scores import unigram_notes
from actbench.report.tables.table import Table, markdown
from actbench.report.tables.verdicts import verdicts_table
from actbench.report.tables.worth import worths
from actbench.store import Run
from actbench.store.atomic import write_json, write_text

SCRIPTS = ("vendor/uplot/uPlot.iife.min.js", "page.js")
STYLES = ("vendor/uplot/uPlot.min.css", "page.css")
MAIN_BYTES = 6000  # size limit of the Markdown before its appendix


@dataclass(frozen=True)
class StudyText:
    """The title, introduction, claims and comparisons of a study. An empty line in `about` starts a paragraph.

    `statements` are dated snapshots of the study's claims and comparisons, oldest first. There are none if that history
    is unknown.
    """

    title: str
    about: str
    claims: tuple[Claim, ...] = ()
    comparisons: tuple[PlannedComparison, ...] = ()
    statements: tuple[Statement, ...] = ()
    not_begun: int = 0  # the number of runs that have not started
    margin: float = MARGIN  # the smallest difference of losses that matters, in nats
    note: str = ""  # shown above the findings
    means: tuple[PlannedMean, ...] = ()  # the means over tasks that the claims are about
    controls: Mapping[str, str] = field(default_factory=dict)  # model -> its control model
    first_looks: Mapping[str, str] = field(default_factory=dict)  # model -> the model of its short runs
    added: tuple[str, ...] = ()  # the labels of the activations of --add
    files: Mapping[str, str] = field(default_factory=dict)  # recorded name -> activation as the user gave it
    beside_evidence: bool = False

    def claim_of(self, comparison: Comparison) -> Claim | None:
        """Returns the claim about the comparison, if one was stated before any run was finished."""
        if any(mean.is_incomplete_in(comparison.cohort) for mean in self.means):
            return None
        for claim in self.claims:
            if claim.is_about(comparison) and preregistered_at(claim, self.statements) is not None:
                return claim
        return None


@dataclass(frozen=True)
class Report:
    """The contents of a report, in the order in which it shows them."""

    title: str
    note: str
    beside_evidence: list[Table | Picture]
    claims: list[ClaimText]
    by_task: list[Table]
    lengths: list[str]  # notes on the training length, and on how it limits the findings
    findings: dict[str, list[str]]  # by model
    findings_not_drawn: dict[str, list[str]]  # for the HTML page: the findings that no claim or figure shows
    learned: Picture | None
    overview: Picture | None
    scaling: Picture | None
    slopes: list[str]
    unigram_notes: list[str]
    about: list[str]  # paragraphs
    description: list[str]
    caveats: list[str]
    sections: list[Section]

    @property
    def items(self) -> list[Table | Picture]:
        """All tables and figures of the report."""
        items: list[Table | Picture] = [picture for picture in (self.scaling, self.overview, self.learned) if picture]
        for section in self.sections:
            items += section.items
        return [*items, *self.by_task, *self.beside_evidence]


def write_report(
    folder: Path,
    text: StudyText,
    runs: Sequence[Run],
    baseline: Baseline,
    chosen: Sequence[str] = (),
    fitted: StoredFits | None = None,
    tried: Sequence[Sequence[Run]] = (),
    shorter: ShorterRuns | None = None,
) -> Table:
    """Writes report.html, report.md, figures/, tables/, tables.json, methods.md and methods.tex into `folder`.

    Returns the table of verdicts, for the terminal. The same runs and fits always give the same bytes. Raises BadInput
    if none of the runs is finished.

    `chosen` are the grid-searched keys: fine-tuning settings (see analysis/grids.py) and recipe keys. `tried` holds the
    tuning runs of the recipe keys. `fitted` holds the errors of small networks that were fitted to smooth functions
    (see analysis/approximation.py). `shorter` are the baseline's runs on a smaller budget, which are used to convert a
    loss difference into its equivalent in training tokens.
    """
    runs = sorted(runs, key=_order)
    finished = [run for run in runs if run.status == "finished"]
    if not finished:
        raise BadInput("nothing to report: none of the runs is finished")
    tuning_runs = list(chain(*tried))
    comparison_set = compare_runs(
        runs, baseline, chosen, text.comparisons, text.margin, text.claim_of, text.controls, tuning_runs
    )
    link_short_runs(comparison_set, text.first_looks)
    worth = worths(comparison_set, shorter or {})
    contents = Contents(folder, comparison_set, chosen)
    with_results = [run for run in runs if run.kind != ANALYSIS]
    learned = contents.learned()
    note = " ".join(filter(None, [text.note, *namesake_notes(comparison_set, text.files)]))
    of_added = [
        claim_text(claim, comparison_set, text.statements, text.not_begun, text.means, is_added=True)
        for claim in claims_on_added(text.added, text.claims, comparison_set)
    ]
    stated = [claim_text(claim, comparison_set, text.statements, text.not_begun, text.means) for claim in text.claims]
    # After --add, the report is about the added function, for which we have no published results.
    evidence = evidence_table(comparison_set) if text.beside_evidence and not of_added else None
    trends, paragraph = size_trends(comparison_set.all), methods(comparison_set, tried, chosen)
    report = Report(
        title=text.title,
        note=note,
        beside_evidence=[contents.evidence(), evidence] if evidence and evidence.rows else [],
        claims=[*of_added, *stated],
        by_task=suite_tables(comparison_set),
        lengths=length_notes(comparison_set.all),
        findings=findings(comparison_set),
        findings_not_drawn=findings(comparison_set, _on_first_screen(contents, text) if learned else ()),
        learned=learned,
        overview=contents.overview(),
        scaling=contents.scaling(trends),
        slopes=trend_sentences(trends),
        unigram_notes=unigram_notes(comparison_set.cohorts),
        about=_paragraphs(text.about),
        description=describe_runs(finished),
        caveats=[
            *_not_started(text.not_begun, comparison_set),
            *late_changes(text.statements),
            *caveats(with_results, baseline, chosen, tuning_runs),
        ],
        sections=contents.sections(runs, fitted, tried, worth, trends),
    )
    (folder / "tables").mkdir(parents=True, exist_ok=True)
    write_text(folder / "report.html", _html(report, folder, contents.colour_of))
    write_text(folder / "report.md", _markdown(report))
    tables = [item for item in report.items if isinstance(item, Table)]
    if paragraph is not None:
        write_text(folder / "methods.md", paragraph.to_markdown())
        write_text(folder / "methods.tex", paragraph.to_latex())
    figures = [item.file for item in report.items if isinstance(item, Picture) and not item.problem]
    for_papers = [f"{file.removesuffix('.svg')}.pdf" for file in figures]
    context = [*model_notes(comparison_set.cohorts), Verbatim(note)]
    written = [*figures, *_write_tables(tables, folder, context), *for_papers]
    for file in _files_of_last_report(folder) - set(written):
        (folder / file).unlink(missing_ok=True)
    claims = [claim.data for claim in stated]
    data = {
        "title": text.title,
        "about": text.about,
        "baseline": baseline if isinstance(baseline, str) else baseline.usual,
        "baselines": {cohort.name: comparison_set.baseline_of(cohort) for cohort in comparison_set.cohorts},
        "chosen": list(chosen),
        "claim": claims[0] if claims else None,
        "claims": claims,
        "caveats": [*report.caveats, *report.lengths],
        "files": written,
        "tables": [table.to_json() for table in tables if not table.name.startswith("setup")],
        "setup": [table.to_json() for table in tables if table.name.startswith("setup")],
    }
    if of_added:
        data["added"] = [claim.data for claim in of_added]
    write_json(folder / "tables.json", data)
    last_notes = [*filter(None, [note]), *edge_notes(tried, [key for key in chosen if "." in key]), *report.slopes]
    if report.slopes and report.scaling and not report.scaling.problem:
        last_notes.append(f"The figure against model size is {folder / report.scaling.file}")
    return verdicts_table(
        comparison_set, report.claims, text.not_begun, worth, last_notes=last_notes, evidence=evidence
    )


def _on_first_screen(contents: Contents, text: StudyText) -> list[Comparison]:
    """Returns the comparisons whose verdict is already shown by the overview figure or by a claim."""
    shown = []
    for comparison in contents.comparison_set.all + contents.comparison_set.means:
        is_claimed = any(claim.is_about(comparison) for claim in text.claims)
        has_verdict = comparison.finding is not None and comparison.finding.has_verdict
        if has_verdict and (is_claimed or comparison in contents.headline):
            shown.append(comparison)
    return shown


def _paragraphs(text: str) -> list[str]:
    """Splits a text at its empty lines, and puts each paragraph on one line."""
    paragraphs = re.split(r"\n\s*\n", text)
    return [" ".join(paragraph.split()) for paragraph in paragraphs if paragraph.strip()]


def _not_started(n_runs: int, comparison_set: ComparisonSet) -> list[str]:
    """Returns the caveat on runs that have not started, if there are any."""
    if not n_runs:
        return []
    caveat = f"Not started: {plural(n_runs, 'run')} of the study."
    has_verdicts = any(not cohort.from_checkpoint for cohort in comparison_set.cohorts)
    return [f"{caveat} {PROVISIONAL}" if has_verdicts else caveat]


def _write_tables(tables: Sequence[Table], folder: Path, context: Sequence[str]) -> list[str]:
    """Writes each table as CSV and, except for the provenance tables, as LaTeX. Returns the file names.

    The LaTeX also gets the notes in `context`, because a table in a paper is read without the rest of the report.
    """
    contents = {}
    for table in tables:
        if table.name not in PROVENANCE:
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
        # Escaping "<" keeps the data from closing the script element or opening a comment.
        json=lambda data: Markup(json.dumps(data, separators=(",", ":")).replace("<", r"\u003c")),
        plural=plural,
    )
    environment.tests["bold"] = lambda cell: isinstance(cell, Bold)
    scripts = [asset(name) for name in SCRIPTS]
    digests = [base64.b64encode(hashlib.sha256(script.encode()).digest()).decode() for script in scripts]
    page = environment.get_template("page.html.jinja").render(
        report=report,
        colour_of=colour_of,
        styles=[asset(name) for name in STYLES],
        scripts=scripts,
        policy=" ".join(f"'sha256-{digest}'" for digest in digests),
    )
    return strip_control_chars(page) + "\n"


def _markdown(report: Report) -> str:
    """The report as GitHub's Markdown, with links to its figures: a summary, then an appendix with everything else."""
    main, appendix = [f"# {markdown(report.title)}"], ["# Appendix"]
    main += map(_item, report.beside_evidence)
    for claim in report.claims:
        main += [f"**Claim: {markdown(claim.text)}**", f"**{claim.word.capitalize()}.** {markdown(claim.meaning)}"]
        heading = "## Claim" if len(report.claims) == 1 else f"## Claim: {markdown(claim.text)}"
        appendix += [heading, _bullets([claim.tested, *claim.reasons])]
    main += [f"**{markdown(note)}**" for note in (report.note, *report.lengths) if note]
    main += map(_item, report.by_task)
    main += [f"**{markdown(model)}**\n\n{_bullets(sentences)}" for model, sentences in report.findings.items()]
    main += map(markdown, report.slopes)
    main += [_item(picture) for picture in (report.scaling, report.overview, report.learned) if picture]
    if report.unigram_notes:
        main.append(_bullets(report.unigram_notes))
    appendix += ["## Scope and limitations", *map(markdown, report.about)]
    appendix.append(_bullets([*report.description, *report.caveats]))
    size = len("\n\n".join(main).encode())
    for section in report.sections:
        for item in section.items:
            text, heading = _item(item), f"## {section.heading}"
            length = len(f"{heading}\n\n{text}\n\n".encode())
            if item.detail or size + length > MAIN_BYTES:
                part = appendix
            else:
                part = main
                size += length
            if heading not in part:
                part.append(heading)
            part.append(text)
    return "\n\n".join([*main, *appendix]) + "\n"


def _bullets(sentences: Iterable[str]) -> str:
    return "\n".join(f"- {markdown(sentence)}" for sentence in sentences)


def _item(item: Table | Picture) -> str:
    if isinstance(item, Table):
        return item.to_markdown().strip()
    title = markdown(item.title)
    if item.problem:
        return f"**{title}**\n\n{markdown(item.problem)}"
    return f"**{title}**\n\n![{title}]({item.file})\n\n{markdown(item.caption)}"


def _order(run: Run) -> tuple[bool, tuple[int, str], str, str, tuple[int, int], str]:
    """Sort key: pre-training first, then by model, task, activation and seeds."""
    model = size_with_gelu(run), run.info["recipe"]["name"]
    return run.kind != "pretrain", model, run.task or "", label(run), seed_key(run), run.id
