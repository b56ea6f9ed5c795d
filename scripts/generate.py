"""Writes the manual's reference pages, its tables of costs and results, and its figures of results."""

import re
from pathlib import Path

import costs
import decoder
import evidence
import finetuning_tables
import gates
import hypotheses
import league_figure
import polycom_tables
import pooled
import raft_task_tables
import reference
import sizes
import steps_figure
import study_tables

from actbench.report.evidence import FILE

DOCS = Path(__file__).parents[1] / "docs"
WITH_TABLES = (
    costs,
    decoder,
    finetuning_tables,
    gates,
    hypotheses,
    pooled,
    polycom_tables,
    raft_task_tables,
    sizes,
    study_tables,
)


def pages() -> dict[Path, str]:
    """Returns the up-to-date content of each page and generated file.

    A generated table is found in the hand-written pages by its first header cell, which must be unique in the manual.
    """
    tables: dict[str, str] = {}
    for results in WITH_TABLES:
        tables |= results.tables()
    texts, written = {}, []
    other_pages = [DOCS.parent / "README.md", DOCS / "reference" / "tests.md"]
    for path in (*other_pages, *DOCS.glob("*.md"), *DOCS.glob("results/*.md")):
        text = path.read_text(encoding="utf-8")
        for match in re.finditer(r"(?<=\n\n)\| (.*?) \|.*\n(\|.*\n)+", text):
            if match[1] in tables:
                text = text.replace(match[0], f"| {match[1]} {tables[match[1]]}")
                written.append(match[1])
        texts[path] = text
    for header in tables:
        assert written.count(header) == 1, f"exactly one table of the manual must begin with '{header}'"
    texts[evidence.FILE] = evidence.as_csv()
    texts[DOCS.parent / "actbench" / "report" / FILE] = pooled.evidence_json()
    return texts | reference.pages()


if __name__ == "__main__":
    pooled.draw()
    steps_figure.draw()
    league_figure.draw()
    for page, content in pages().items():
        page.write_text(content, encoding="utf-8")
