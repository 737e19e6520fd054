# The commands: make demo, make test, make check, make clean. Each of the first three makes .venv, with what it needs.

VENV := .venv
BIN := $(VENV)/bin
IN_RANGE := import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 14))
# The first Python that will do, or else one from uv: two dependencies have no wheel for 3.14. PYTHON=… chooses another.
# It is looked for once, and only if a recipe needs it.
PYTHON ?= $(eval PYTHON := $(shell for python in python3 python3.13 python3.12 python3.11; do \
	$$python -c '$(IN_RANGE)' 2>/dev/null && echo $$python && exit; done; \
	command -v uv >/dev/null && uv python install 3.13 >&2 && uv python find --no-project 3.13))$(PYTHON)
# `make demo ARGS='--for 20s'`
ARGS ?=
SIDE_BY_SIDE := $(BIN)/tox run-parallel --parallel 3 --parallel-no-spinner -e

.PHONY: venv demo test check peers dist upgrade clean

# Everything the project's commands need, in .venv; again when the wanted packages change.
venv: $(VENV)/.done

$(VENV)/.done: pyproject.toml constraints.txt | $(VENV)/pyvenv.cfg
	@echo "installing what the tests need: a minute"
	@UV_COMPILE_BYTECODE=1 .ci/install $(VENV) --editable '.[sim,postgres,tor,lnd,test]'
	@touch $(VENV)/.demo $@

# Of that, what the demo needs.
$(VENV)/.demo: pyproject.toml constraints.txt | $(VENV)/pyvenv.cfg
	@echo "installing what the demo needs: 90 MB"
	@.ci/install $(VENV) --editable '.[sim]'
	@touch $@

$(VENV)/pyvenv.cfg:
	@$(or $(PYTHON),false) -c '$(IN_RANGE)' 2>/dev/null || { \
		echo "make: needs Python 3.11, 3.12 or 3.13; install uv (pipx install uv, or brew install uv) and run this again," \
			"or name one: make $(MAKECMDGOALS) PYTHON=/path/to/python3.13" >&2; exit 1; }
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || $(MAKE) --no-print-directory python3-venv
	@echo "making $(VENV)"
	@$(PYTHON) -m venv $(VENV)

# Debian keeps what `python3 -m venv` needs in a package of its own.
.PHONY: python3-venv
python3-venv:
	@if [ "$$(id -u)" = 0 ] && command -v apt-get >/dev/null; then \
		echo "installing Debian's python3-venv"; \
		apt-get update -qq; DEBIAN_FRONTEND=noninteractive apt-get install -y -qq python3-venv >/dev/null; fi
	@$(PYTHON) -c 'import ensurepip, venv' 2>/dev/null || { \
		echo "make: $(PYTHON) has no venv module; as root: apt-get install python3-venv" >&2; exit 1; }

demo: $(VENV)/.demo
	@$(BIN)/lnsim demo $(ARGS)

# The real peers of the interop tests. One that is missing is named here; its tests are skipped, in CI they fail.
peers: venv
	-tests/interop/install.sh

# What tox calls done, and one closing line for all of its test runs. Tests with real processes wait much of the time,
# so other suites run beside them.
test: venv peers
	@rm -rf .tox/reports
	@status=0; export PYTEST_ADDOPTS="$$PYTEST_ADDOPTS -qq"; \
		$(SIDE_BY_SIDE) lint,types || status=$$?; \
		$(BIN)/tox run -e unit || status=$$?; \
		$(SIDE_BY_SIDE) interop,cluster,explorations || status=$$?; \
		$(BIN)/python .ci/closing_line.py .tox/reports/*.xml || status=1; exit $$status

# While you work: lint, types, and those unit tests that are quick.
check: venv
	@$(SIDE_BY_SIDE) lint,types,check

# A wheel for hosts that run the node, and the versions that it was tested with.
# pip fetches setuptools for the build, and installs nothing. Before version 25.3 it reads the first variable.
dist: | $(VENV)/pyvenv.cfg
	@rm -rf build dist
	@PIP_CONSTRAINT="$(CURDIR)/constraints.txt" PIP_BUILD_CONSTRAINT="$(CURDIR)/constraints.txt" \
		$(BIN)/python -m pip wheel --quiet --disable-pip-version-check --no-deps --wheel-dir dist .
	@cp constraints.txt dist/
	@ls dist/*

# Today's newest versions of all packages. Run the tests before you commit them.
upgrade: venv
	UV_CUSTOM_COMPILE_COMMAND='make upgrade' $(BIN)/uv pip compile --quiet --upgrade --universal --python-version 3.11 \
		--all-extras --no-annotate --no-emit-index-url pyproject.toml --output-file constraints.txt

clean:
	rm -rf $(VENV) .venv-* .peers .tox .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	rm -rf build dist *.egg-info tests/interop/*/node_modules lnsim/peers/foreign/ldk_node/node_modules
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
