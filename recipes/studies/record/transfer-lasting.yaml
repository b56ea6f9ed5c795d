# Do the long runs of `actbench try` predict published long runs? 174 runs:
#   actbench study run transfer-lasting --jobs 2
name: transfer-lasting
title: Do the long runs of try predict published long runs?
about: >-
  Every activation for which we know a published long run is trained unscaled, and so are RAF, our quadratic and the
  README's example. None of these seeds was used to choose the training length.
baseline: relu2
margin: 0.005
comparisons:
  - {activation: raf, against: swiglu}
  - {activation: poly_norm, against: swiglu}
  - {activation: xielu, against: swiglu}

# Stated before the runs, which are made only once.
# 1. An error is the absolute difference between our mean and a published one, against that source's baseline. The mean
#    error is given for each source, beside the error of guessing no difference, and beside the mean disagreement
#    between two sources on the same comparison.
# 2. Each figure is also given for only those activations that no pilot for the training length has used.
# 3. Each activation gets the unscaled verdict of `try FUNCTION --against relu2`: one test, with this margin.
# The aims, against the source with 57 M parameters: a mean error of 0.005, and no "better" for an activation that is
# 0.005 worse.
experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes:
      model.activation:        # the first axis, so that each activation is compiled once and all its seeds finish together
        - {name: relu2}
        - {name: gelu}
        - {name: swiglu}
        - {name: raf}
        - {name: poly_norm}
        - {name: poly_relu}
        - {name: xielu}
        - {name: relu}
        - {name: silu}
        - {name: reglu}
        - {name: bilinear}
        - {name: leaky_relu2, slope: 0.5}
        - {name: "actbench.experiments.formulas:square"}
        - {name: "actbench.experiments.long_runs:x_gelu"}
        # No pilot for the training length has used the activations below.
        - {name: geglu}
        - {name: leaky_relu}
        - {name: leaky_relu2, slope: 0.01}
        - {name: "actbench.experiments.formulas:silu2"}
        - {name: "actbench.experiments.formulas:relu2_linear"}
        - {name: "actbench.experiments.long_runs:gelu2_linear"}
        - {name: "actbench.experiments.long_runs:leaky_relu2_linear"}
        - {name: "actbench.experiments.long_runs:g_powlu"}
        - {name: "actbench.experiments.long_runs:powlu", m: 2.0}
        - {name: "actbench.experiments.long_runs:powlu"}
        - {name: "actbench.experiments.long_runs:powlu", m: 4.0}
        - {name: "actbench.experiments.formulas:selu2"}
        - {name: "actbench.experiments.formulas:softshrink2"}
        - {name: "actbench.experiments.long_runs:ASQU"}
        - {name: "actbench.experiments.found_muon:muon_quadratic"}
      seed: [600, 601, 602, 603, 604, 605]
