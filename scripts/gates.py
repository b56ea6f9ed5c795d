"""The table of the study `gates`: each activation's loss against SwiGLU's, its sparsity, outliers and step time."""

import pandas as pd
from league_tables import matched
from study_tables import RESULTS, by_seed, capped_cell, markdown, read_rows, read_study, tested_together, verdict

from actbench.analysis.rows import Comparison

BASELINE = "swiglu"
STEP = "bounded_swiglu (after_silu=True, limit=7.0)"
TITLES = {
    BASELINE: "SwiGLU",
    "bounded_swiglu": "DeepSeek-V4, GLM-5.3-Flash: `bounded_swiglu`",
    STEP: "Step 3.7: `bounded_swiglu(limit=7, after_silu=true)`",
    "situ_glu": "Kimi K3: `situ_glu`",
    "sssglu": "Apertus 2: `sssglu`",
    "bitnet_glu": "BitNet: `bitnet_glu`",
    "topk_geglu": "Gemma 3n: `topk_geglu`",
    "motif_glu": "Motif 3: `motif_glu`",
    "drelu": "TurboSparse: `drelu`",
    "reglu": "ReGLU",
    "relu2": "ReLU²",
    "poly_norm": "PolyNorm",
}


def tables() -> dict[str, str]:
    """Returns the Markdown of each table after its first header cell, keyed by that cell."""
    losses = by_seed("gates", "gpt-lasting")
    measured = read_rows("gates-follow-ups").groupby("activation").mean(numeric_only=True)
    steps = pd.read_csv(RESULTS / "gates-steps.csv", index_col="activation")
    others = [name for name in TITLES if name != BASELINE]
    # Clamping in even one step would have changed the loss, so equal losses mean that the bound was never reached.
    unreached = [name for name in others if losses[name].equals(losses[BASELINE])]
    pairs = [(name, BASELINE) for name in others if name not in unreached]
    rescaled_pairs = [(matched(name), matched(BASELINE)) for name in others if matched(name) in losses]
    margin = read_study("gates")["margin"]
    differences = tested_together(losses, pairs, margin) | tested_together(losses, rescaled_pairs, margin)

    lines = []
    for name, title in TITLES.items():
        if name == BASELINE:
            outcome = ["–", "–", "–"]
        elif name in unreached:
            outcome = ["0", "bound never reached", "–"]
        else:
            unscaled, rescaled = differences[name, BASELINE], differences.get((matched(name), matched(BASELINE)))
            outcome = [_cell(unscaled), verdict(unscaled), _cell(rescaled) if rescaled else "–"]
        share, width, largest = measured.loc[name, ["units_needed", "units", "largest_input"]]
        active = f"{share:.0f}% ({share * width / 100:.0f} of {width:.0f})"
        lines.append([title, *outcome, active, f"{largest:.1f}", f"{steps.loc[name, 'time_ratio']:.2f}"])
    of_loss = ["Δ loss, unscaled (95% CI)", "verdict", "Δ loss, scale-matched (95% CI)"]
    headings = [*of_loss, "active neurons", "max activation", "relative time per step"]
    return {"model and its activation": markdown(headings, lines)}


def _cell(comparison: Comparison) -> str:
    return capped_cell(comparison, 3)
