# Do the long runs of `actbench try` predict others' long trainings? 174 runs:
#   actbench study run transfer-lasting --jobs 2
name: transfer-lasting
title: Do the long runs of try predict others' long trainings?
about: >-
  Every function of which we know a long published training is trained as written, and so are RAF, our quadratic and the
  example of the README. No seed had a part in choosing the length.
baseline: relu2
margin: 0.005
comparisons:
  - {activation: raf, against: swiglu}
  - {activation: poly_norm, against: swiglu}
  - {activation: xielu, against: swiglu}

# Stated before the runs, which are made once.
# 1. An error is the absolute difference between our mean and a published one, against that source's baseline. Its mean is
#    given for each source, beside that of guessing no difference, and beside the mean disagreement of two sources on a pair.
# 2. Each figure is also given for the functions alone that no pilot of the length has trained.
# 3. Each function gets the verdict of `try FUNCTION --against relu2` as written: one test, with this margin.
# The aims, against the source with 57 M parameters: a mean error of 0.005, and no "better" for a function that is 0.005 worse.
experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes:
      model.activation:        # first, so that each function is compiled once and finished whole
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
        # No pilot of the length has trained the rest.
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
