# RAF had the lowest mean loss in league-deep.yaml, but its difference from GELU was not significant with six seeds.
# This study tests it on ten new seeds:
#   actbench study run league-deep-raf --jobs 2 --set 'corpus={source: files, files: [books]}'
name: league-deep-raf
title: Does RAF beat GELU with six layers and sequences of 256?
about: >-
  The GPT of league-deep is trained with RAF and with GELU, on ten seeds that no other study has used. Both use the
  learning rate that was their best there.
baseline: gelu

# Stated before the runs. The runs of league-deep suggested this question, so they do not count towards its answer.
margin: 0.01
claim:
  text: With six layers and sequences of 256, a decoder reaches a lower validation loss with RAF than with GELU.
  activation: raf

experiments:
  - recipe: ../../femto/gpt-deep.yaml
    axes:
      seed: [180, 181, 182, 183, 184, 185, 186, 187, 188, 189]
      model.activation.name: [gelu, raf]
      optimizer.lr: [6e-3]
