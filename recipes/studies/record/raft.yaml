# RAFT's comparison (Fang et al. 2023, arXiv 2208.14111) at nano scale: BERT with GELU and with rational functions.
# As in the released code, pre-training does not clip gradients, the coefficients have weight decay and a constant
# learning rate, and the pooler has a RAF too.
# Where it departs: the sizes, corpus, learning rate and positions that raft/nano/pretrain-bert-raf.yaml lists; equal
# initial weights; six pre-training seeds instead of one; and a synthetic task instead of GLUE.
#
# In the published runs, all pairs shared their subsets of the training examples. A rerun gives each pair its own.
name: raft
title: RAFT at nano scale
about: >-
  BERTs with GELU and with learnable rational functions are pre-trained on the built-in corpus with six seeds each. They
  are then fine-tuned on a synthetic task with 100 examples, which is RAFT's low-data setting.
baseline: gelu

claim:                         # the paper: a lower validation perplexity than vanilla BERT's
  text: BERT with learnable rational functions reaches a lower validation loss than with GELU.
  activation: raf
  model: raft-bert-nano

experiments:
  - recipe: ../../raft/nano/pretrain-bert-gelu.yaml
    axes:
      seed: [0, 1, 2, 3, 4, 5]
      model:                   # the two models, as in pretrain-bert-gelu.yaml and pretrain-bert-raf.yaml
        - activation: {name: gelu}
        - activation: {name: raf, degrees: [5, 4], init: gelu}
          activation_overrides: [{slot: pooler, name: raf, degrees: [5, 4], init: gelu}]
    follow_ups:
      - finetune: probes       # the paper: GLUE, 100 examples, ten seeds
        tasks: [probe_shuffle] # a synthetic task; models this small are at chance on the others
        seeds: [0, 1]
        settings:
          train_size: 100
          epochs: 20           # paper
          lr: 5e-4             # a nano model learns little at the paper's 5e-5
          activation_lr: 5e-3  # paper, for SST-2, STS-B and QNLI
          activation_weight_decay: 0.1  # released code: the same as for the other weights
          eps: 1e-6            # released code
          eps_before_bias_correction: true  # released code
          precision: fp32      # paper
