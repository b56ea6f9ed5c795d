# Common tasks. `make reproduce` and `make test` need only Python 3.14 or 3.15.
# The pinned torch has no wheels for a newer Python. 3.14 is preferred, because Ray has no wheels for 3.15.
IS_SUPPORTED := -c 'import sys; sys.exit(not (3, 14) <= sys.version_info[:2] <= (3, 15))'
PYTHONS := python3.14 python3 python3.15
PYTHON ?= $(firstword $(foreach name,$(PYTHONS),$(shell $(name) $(IS_SUPPORTED) 2>/dev/null && echo $(name))) python3)
VENV := .venv
BIN := $(VENV)/bin
INSTALL := $(BIN)/python -m pip install --quiet --disable-pip-version-check -c constraints.txt
INSTALLED := $(VENV)/.installed
TOOLS := $(VENV)/.installed-tools

.DEFAULT_GOAL := help
.PHONY: help install reproduce bench docs test test-slow test-gpu lint clean

help:  ## Show this list
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-10s %s\n", $$1, $$2}' $(MAKEFILE_LIST)

install: $(TOOLS)  ## Create .venv with actbench's pinned dependencies and the development tools

$(INSTALLED): pyproject.toml constraints.txt
	@$(PYTHON) $(IS_SUPPORTED) || { echo "actbench's pinned dependencies need Python 3.14 or 3.15: install one of these versions, or give PYTHON=path/to/python" >&2; exit 2; }
	@[ ! -e $(BIN)/python ] || $(BIN)/python $(IS_SUPPORTED) || { echo "$(VENV) uses a Python other than 3.14 or 3.15: remove it with 'make clean'" >&2; exit 2; }
	@echo "Installing actbench and PyTorch into $(VENV). This takes a few minutes, and prints no progress."
	$(PYTHON) -m venv $(VENV)
	$(INSTALL) -e .
	@touch $@

$(TOOLS): $(INSTALLED)
	$(INSTALL) -e '.[dev]'
	@touch $@

reproduce: $(INSTALLED)  ## Reproduce the README's results on RAF, PolyNorm and PolyReLU in very small models; report in runs/reproduce/
	$(BIN)/actbench study run recipes/studies/findings.yaml --jobs 0

BENCH := $(BIN)/actbench bench

bench: $(TOOLS)  ## Measure time and memory; tables in benchmarks/tables.md
	$(BENCH) activations --modes compiled --peers --in-model -o benchmarks/tables.md -o benchmarks/activations.json
	$(BENCH) activations --modes eager --peers -o benchmarks/tables.md -o benchmarks/activations-eager.json
	$(BENCH) step --recipe recipes/nano/bert.yaml -o benchmarks/tables.md -o benchmarks/step-bert-nano.json
	$(BENCH) step --recipe recipes/nano/gpt.yaml -o benchmarks/tables.md -o benchmarks/step-gpt-nano.json
	$(BENCH) peers $(if $(GLUE),--glue $(GLUE)) -o benchmarks/tables.md -o benchmarks/peers.json
	$(BENCH) growth -o benchmarks/tables.md -o benchmarks/growth.json
	$(BENCH) tricks -o benchmarks/tables.md -o benchmarks/tricks.json

docs: $(TOOLS)  ## Generate the reference and the tables of results, and build the manual as site/index.html
	$(BIN)/python scripts/catalogue.py docs
	$(BIN)/python scripts/generate.py
	$(BIN)/python scripts/build_site.py site

test: $(TOOLS)  ## Run the quick tests: about four minutes on two cores
	$(BIN)/python -m pytest -m 'not slow and not gpu'

test-slow: $(TOOLS)  ## Run the slow tests, in about an hour: complete runs of try, Slurm, Ray, a browser, the manual
	$(BIN)/python -m pytest -m 'slow and not gpu'

test-gpu: $(TOOLS)  ## Run the tests that need an NVIDIA GPU
	$(BIN)/python -m pytest -m gpu

lint: $(TOOLS)  ## Check style and types
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

# .venv/cache may hold the only copy of a built-in corpus that an earlier release extracted.
clean:  ## Remove the installed packages and the tools' caches, but keep the runs and their corpora
	rm -rf $(filter-out $(VENV)/cache,$(wildcard $(VENV)/*)) $(INSTALLED) $(TOOLS)
	rm -rf .pytest_cache .mypy_cache .ruff_cache .hypothesis build site *.egg-info
