"""Draws images/steps.svg: our results on the papers' three claims against training steps, one dot per experiment."""

from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from pooled import IN_FIGURE
from study_tables import RESULTS

from actbench.report.figures.drawing import PAGE, save, style
from actbench.report.figures.evidence import BLUE, INK

LOWEST, HIGHEST = -0.055, 0.035  # nats; a difference beyond them is drawn as a triangle at the edge


@style()
def draw() -> None:
    figure = Figure(figsize=(PAGE, 2.8), facecolor="none", layout="constrained")
    panels = figure.subplots(1, len(IN_FIGURE), sharex=True, sharey=True)
    for axes, (title, claim) in zip(panels, IN_FIGURE.items(), strict=True):
        axes.axhline(0, color=INK)
        for experiment in claim.experiments:
            assert experiment.setup is not None
            y = min(max(experiment.estimate.mean, LOWEST), HIGHEST)
            marker = "o" if y == experiment.estimate.mean else "v" if y == LOWEST else "^"
            axes.plot(
                experiment.setup.steps, y, marker, color=BLUE, markerfacecolor=BLUE if experiment.is_long else "none"
            )
        axes.set_title(title.replace("\n", " "), color=INK, loc="center")
        axes.set(xscale="log", facecolor="none")
        axes.set_xticks([500, 2000, 8000], ["500", "2,000", "8,000"])
        axes.minorticks_off()
        axes.tick_params(labelcolor=INK)
        axes.grid(color=INK, alpha=0.2)
    panels[0].set_ylabel("Δ loss in nats", color=INK)
    panels[1].set_xlabel("training steps", color=INK)
    looks = {"short runs": ("o", "none"), "long runs": ("o", BLUE), "beyond the axis": ("v", "none")}
    keys = []
    for label, (marker, fill) in looks.items():
        keys.append(Line2D([], [], marker=marker, linestyle="", color=BLUE, markerfacecolor=fill, label=label))
    figure.legend(handles=keys, loc="outside lower center", ncols=len(keys), labelcolor=INK)
    save(figure, RESULTS.parents[1] / "images" / "steps.svg")
