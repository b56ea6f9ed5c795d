"""Builds the manual's Markdown files into a searchable site. A broken link fails the build.

    python scripts/build_site.py site

The site needs no server and no network: open its index.html.
"""

import shutil
import sys
from pathlib import Path
from typing import Any

from docutils import nodes
from latex2mathml.converter import convert
from sphinx.application import Sphinx

from actbench import __version__

ROOT = Path(__file__).parents[1]
CONTENTS = {  # sidebar section -> its pages
    "Guides": [
        *("docs/tutorial", "docs/install", "docs/try", "docs/your-own-activation", "docs/swap"),
        *("docs/gpu", "docs/verdict", "docs/python"),
        *("docs/text", "docs/recipes", "docs/studies", "docs/tasks", "docs/runs", "docs/attention", "docs/scaling-out"),
    ],
    "Evidence": [
        *("docs/results", "docs/results/raft", "docs/results/polycom", "docs/results/gates"),
        *("docs/statistics", "docs/speed"),
        *("recipes/raft/README", "recipes/polycom/README"),
    ],
    "Reference": [
        *("docs/reference/commands", "docs/reference/recipe-keys", "docs/reference/study-keys"),
        *("docs/reference/finetuning-settings", "docs/reference/python", "docs/reference/studies"),
        "docs/reference/tests",
        *("docs/reference/own-code", "docs/reference/data-files", "docs/reference/models"),
        *("docs/activations", "runs/README", "docs/glossary"),
    ],
    "Project": ["CHANGELOG", "CONTRIBUTING", "benchmarks/README"],
}
SETTINGS = {
    "project": "actbench",
    "html_title": f"actbench {__version__}",
    "html_theme": "furo",
    "html_static_path": ["scripts/site.css"],
    "html_css_files": ["site.css"],
    "html_show_copyright": False,
    "html_copy_source": False,
    "html_math_renderer": "mathml",
    "root_doc": "README",
    "include_patterns": ["README.md", "docs/**.md", *(f"{page}.md" for pages in CONTENTS.values() for page in pages)],
    "exclude_patterns": [".*", "site", "runs/*/*"],
    "extensions": ["myst_parser", "build_site"],
    "myst_enable_extensions": ["dollarmath"],
    "myst_heading_anchors": 4,
    "smartquotes": False,  # smart quotes would turn --against into a dash
}


def setup(app: Sphinx) -> dict[str, Any]:
    """Registers the hooks. Sphinx calls this function, because SETTINGS lists this file as an extension."""
    app.connect("source-read", _add_contents)
    app.add_html_math_renderer("mathml", (_write_mathml, None), (_write_mathml, None))
    return {"parallel_read_safe": True}


def _add_contents(app: Sphinx, page: str, source: list[str]) -> None:
    """Appends the sidebar's toctrees to the README at build time, so that they do not clutter the file itself."""
    if page == "README":
        for caption, pages in CONTENTS.items():
            source[0] += "\n".join(["\n```{toctree}", ":hidden:", f":caption: {caption}", *pages, "```\n"])


def _write_mathml(translator: Any, node: nodes.Element) -> None:
    """Writes a formula as MathML, which browsers render natively. Sphinx's default loads MathJax from the network."""
    display = "block" if isinstance(node, nodes.math_block) else "inline"
    translator.body.append(convert(node.astext(), display=display))
    raise nodes.SkipNode


def build(folder: Path) -> bool:
    """Builds the site from scratch. Returns True if there were no warnings."""
    app = Sphinx(
        ROOT,
        None,
        folder,
        folder / ".doctrees",
        "html",
        dict(SETTINGS),
        status=None,
        freshenv=True,
        warningiserror=True,
    )
    app.build()
    shutil.copy(folder / "README.html", folder / "index.html")
    return app.statuscode == 0


if __name__ == "__main__":
    site = Path(sys.argv[1])
    if not build(site):
        sys.exit("the site did not build cleanly: see the warnings above")
    print(f"open {site / 'index.html'}")
