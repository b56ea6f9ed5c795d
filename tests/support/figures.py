"""What a figure contains."""

from xml.etree import ElementTree


def words(path):
    """All texts of an SVG figure."""
    return [str(text.text) for text in ElementTree.parse(path).iter("{http://www.w3.org/2000/svg}text")]


def collected(monkeypatch, module):
    """The panels of the figures that a module of actbench.report draws from now on. They are not saved."""
    panels = []
    monkeypatch.setattr(f"actbench.report.{module}.save", lambda figure, _: panels.extend(figure.axes))
    return panels
