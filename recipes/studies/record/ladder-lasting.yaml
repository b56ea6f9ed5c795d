# Five activations at the two model sizes of `try --ladder` that a CPU can train:
#   actbench study run ladder-lasting --jobs 2
# With --set optimizer.lr=2e-2, the larger model trains at the smaller model's learning rate, which is twice its own.
name: ladder-lasting
title: Which long-run differences hold from 0.16 to 0.43 M parameters?
about: >-
  GELU, ReLU², SwiGLU, RAF and PolyNorm are trained unscaled, with Muon, on 17 tokens per parameter. The smaller model's
  runs are shared with the study transfer-lasting.
baseline: gelu

# Stated before the runs. At each size, six tests are corrected together: four against GELU, and the two below. Whether
# a difference from GELU changes between the sizes is tested paired by seed, and corrected for the four activations.
margin: 0.005
comparisons:
  - {activation: raf, against: swiglu}
  - {activation: poly_norm, against: swiglu}

experiments:
  - recipe: ../../femto/gpt-lasting.yaml
    axes: &axes
      model.activation.name: [gelu, relu2, swiglu, raf, poly_norm]
      seed: [600, 601, 602, 603, 604, 605]

  - recipe: ../../ladder/430k.yaml
    axes: *axes
