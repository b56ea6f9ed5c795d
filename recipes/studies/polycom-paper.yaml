# PolyCom's own runs (Zhuo et al. 2025, arXiv 2411.03884): 1B dense and 1B-7B mixture of experts, one seed each.
# A dense run takes one GPU of 80 GB, and a mixture of experts takes eight; docs/scaling-out.md has the two commands.
# polycom/dense-paper and polycom/moe-paper list where pre-training departs from the paper.
#
# The zero-shot tasks come from lm-evaluation-harness (the extra `eval`), or from --data zero-shot=DIR.
# With neither they are left out, and a later `study run` adds them. Departures:
# - Table 1 does not name its metrics. We use those of Table 3: `acc_norm` for HellaSwag, PIQA and ARC-C, else `acc`.
# - Table 3 was scored by OLMo's code, with its prompts. mmlu_continuation stands for its MMLU-Var: both score the answers' texts.
# We have never run this study at its full size, and have no results for it.
name: polycom-paper
title: PolyCom as published
about: >-
  The paper's dense GPTs of 1.35 B parameters, with every activation and ablation, and its mixtures of experts of 6.92 B
  parameters, with SwiGLU and PolyNorm. The study adds variants that the paper does not have: the L2 norm, both types of
  each composition, frozen coefficients, and separate coefficients for each expert. As in the paper, each has one seed,
  which gives a ranking but no verdict. As in the paper's code, HellaSwag, PIQA, ARC-Challenge, OpenBookQA and MMLU are
  scored per character.
baseline: swiglu

experiments:
  - recipe: ../polycom/dense-paper.yaml
    axes:
      model.activation:
        - {name: swiglu}
        - {name: gelu}
        - {name: relu}
        - {name: relu2}                            # the paper's Fig. 5c
        - {name: poly_relu}
        - {name: poly_norm}
        - {name: poly_norm, order: 2}
        - {name: poly_norm, order: 4}
        - {name: poly_norm, norm: l2}              # the paper's Eq. 3
        - {name: polycom, kind: 1, inner: norm}    # type I counterpart of poly_norm, which is type II
        - {name: poly_relu, order: 2}
        - {name: poly_relu, order: 4}
        - {name: polycom, kind: 2, inner: relu}    # type II counterpart of poly_relu, which is type I
        - {name: polycom, kind: 2, inner: sigmoid}
        - {name: polycom, kind: 2, inner: silu}
        - {name: poly_prelu}
        - {name: poly_relu_norm}
    follow_ups: &dense
      - eval: zero-shot                            # Table 1
        tasks: [arc_easy, arc_challenge, hellaswag, piqa, sciq, winogrande]
        optional: true
      - analyze: rank                              # Fig. 6
      - analyze: similarity                        # Fig. 7; on held-out data, since the paper names no dataset

  - recipe: ../polycom/dense-paper.yaml            # frozen coefficients
    axes:
      model.activation.name: [poly_norm, poly_relu]
      optimizer.activation.frozen: [true]
    follow_ups: *dense

  - recipe: ../polycom/moe-paper-fsdp.yaml
    axes:
      model.activation.name: [swiglu, poly_norm]
    follow_ups: &mixture
      - eval: zero-shot                            # Table 3
        tasks: [mmlu_continuation, hellaswag, sciq, arc_challenge, arc_easy, piqa, winogrande, openbookqa, copa]
        optional: true
      - analyze: rank
      - analyze: similarity

  - recipe: ../polycom/moe-paper-fsdp.yaml          # separate coefficients for each expert
    axes:
      model.activation.name: [poly_norm]
      model.moe.activation_sharing: [expert]
    follow_ups: *mixture
