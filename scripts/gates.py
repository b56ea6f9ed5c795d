"""The table of the study `gates`: each function's loss against SwiGLU's, and what it costs."""

import pandas as pd
from league_tables import matched
from study_tables import RESULTS, at_most, by_seed, markdown, read_rows, stated, tested_together, verdict

from actbench.analysis.findings import Finding
from actbench.report.numbers import difference_cell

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
    """Each table without its first heading, by that heading."""
    losses = by_seed("gates", "gpt-lasting")
    measured = read_rows("gates-follow-ups").groupby("activation").mean(numeric_only=True)
    steps = pd.read_csv(RESULTS / "gates-steps.csv", index_col="activation")
    others = [name for name in TITLES if name != BASELINE]
    # A bound that acted in a single step would have changed the run, so these functions were SwiGLU throughout.
    unreached = [name for name in others if losses[name].equals(losses[BASELINE])]
    pairs = [(name, BASELINE) for name in others if name not in unreached]
    rescaled_pairs = [(matched(name), matched(BASELINE)) for name in others if matched(name) in losses]
    margin = stated("gates")["margin"]
    differences = tested_together(losses, pairs, margin) | tested_together(losses, rescaled_pairs, margin)

    lines = []
    for name, title in TITLES.items():
        if name == BASELINE:
            outcome = ["–", "–", "–"]
        elif name in unreached:
            outcome = ["0", "bound never reached", "–"]
        else:
            written, rescaled = differences[name, BASELINE], differences.get((matched(name), matched(BASELINE)))
            outcome = [_cell(written), verdict(written), _cell(rescaled) if rescaled else "–"]
        share, width, largest = measured.loc[name, ["units_needed", "units", "largest_input"]]
        needed = f"{share:.0f} % ({share * width / 100:.0f} of {width:.0f})"
        lines.append([title, *outcome, needed, f"{largest:.1f}", f"{steps.loc[name, 'time_ratio']:.2f}"])
    of_loss = ["loss minus SwiGLU's [95 %]", "verdict", "both at matched scale"]
    return {"function and its model": markdown([*of_loss, "units needed", "largest input", "time a step"], lines)}


def _cell(finding: Finding) -> str:
    return at_most(difference_cell(finding.difference, 3), 4)
