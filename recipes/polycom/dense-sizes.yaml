# The GPT of the study polycom-sizes, which sets its width and number of steps.
# Its corpus is 387 public-domain books (166 MB), so no run sees a token twice. To get them:
#   git clone https://github.com/mlschmitt/classic-books-markdown library && git -C library checkout 9448827
extends: dense-tuned.yaml
name: dense-sizes

corpus: {source: files, files: ["library/[A-H]*/*.md"]}
validation: {fraction: 0.02}
