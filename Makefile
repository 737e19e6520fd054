# The commands: make demo, check, test, test-all, test-long and clean. Each makes .venv with what it needs.

VENV := .venv
BIN := $(VENV)/bin
IN_RANGE := import sys; sys.exit(not (3, 11) <= sys.version_info < (3, 14))
# PYTHON=… chooses another. It is looked for once, and only if a recipe needs it.
PYTHON ?= $(eval PYTHON := $(shell .ci/python))$(PYTHON)
# `make demo ARGS='--for 20s'`
ARGS ?=
# `make test-all AFTER_TEST=yes` leaves out what `make test` has just run.
AFTER_TEST ?=
REST := $(if $(AFTER_TEST),-- --without-fast)
REPORTS := .tox/reports
QUIET := export PYTEST_ADDOPTS="$$PYTEST_ADDOPTS -qq"
# The commands run from .venv, so tox's own virtualenvs need no pip.
SIDE_BY_SIDE := VIRTUALENV_NO_SEED=1 $(BIN)/tox run-parallel --no-list-dependencies --parallel all --parallel-no-spinner -e

.PHONY: venv demo check test test-all test-long test-repeat docs coverage peers dist upgrade wheels clean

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
		echo "make: needs Python 3.11, 3.12 or 3.13; install one, or uv, and run this again," \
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

# The real peers and servers of `make test-all`. One that is missing is named here; its tests are skipped, in CI they fail.
peers: venv
	-tests/interop/install.sh

# Five minutes on two cores, with nothing but .venv: lint, types and the tests that tests/support/suites.py names.
test: venv
	@rm -rf $(REPORTS)
	@status=0; $(QUIET); \
		$(SIDE_BY_SIDE) lint,types,fast || status=$$?; \
		$(BIN)/python .ci/summary.py $(REPORTS) || status=1; exit $$status

# Everything that CI runs. Tests with real processes wait much of the time, so other suites run beside them.
test-all: venv peers
	@$(if $(AFTER_TEST),find $(REPORTS) -name '*.xml' ! -name fast.xml -delete,rm -rf $(REPORTS))
	@status=0; $(QUIET); \
		$(if $(AFTER_TEST),,$(SIDE_BY_SIDE) lint,types || status=$$?;) \
		$(SIDE_BY_SIDE) unit,interop,tor,cluster,explorations $(REST) || status=$$?; \
		$(BIN)/python .ci/summary.py $(REPORTS) || status=1; exit $$status

# Hours, and not in CI: new seeds, new examples for the property tests, real Lightning nodes, all scenarios, the soaks.
test-long: venv peers
	@FIRST_SEED=$${FIRST_SEED:-$$(date +%s)} $(BIN)/tox run -e seeds,opponent,properties,neighbours,scenarios,soak

# The unit tests beside a load on every core, until a run fails. `make test-repeat ARGS='--runs 10 tests/node/frontend'`
test-repeat: venv
	@$(BIN)/python .ci/repeat.py $(ARGS)

# While you work: lint, types, and those unit tests that are quick.
check: venv
	@$(SIDE_BY_SIDE) lint,types,check

# The manual as a site with search. A warning, such as a page outside the navigation, fails it.
docs: | $(VENV)/pyvenv.cfg
	@.ci/install $(VENV) --quiet --editable '.[docs]'
	@NO_MKDOCS_2_WARNING=1 $(BIN)/mkdocs build
	@echo "to read it: $(BIN)/mkdocs serve"

# Branch coverage of the node by the tests that run it in their own process. `make coverage ARGS=tests/node/channel`
coverage: venv
	@$(BIN)/tox run -e coverage -- $(ARGS)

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
	@$(MAKE) --no-print-directory wheels

# Fails unless the pins install without a compiler on macOS 14 and Linux, on both architectures. stem is pure Python.
wheels: venv
	@for platform in x86_64-apple-darwin aarch64-apple-darwin x86_64-manylinux_2_28 aarch64-manylinux_2_28; do \
		for python in 3.11 3.12 3.13; do echo "$$platform, Python $$python"; \
		MACOSX_DEPLOYMENT_TARGET=14.0 $(BIN)/uv pip compile --quiet --python-platform $$platform --python-version $$python \
			--only-binary :all: --no-binary stem --extra sim --extra postgres --extra tor --extra lnd --extra aws \
			--constraint constraints.txt pyproject.toml >/dev/null || exit; done; done

clean:
	rm -rf $(VENV) .venv-* .peers .tox .mypy_cache .ruff_cache .pytest_cache .hypothesis .import_linter_cache
	rm -rf build dist *.egg-info tests/interop/*/node_modules lnsim/peers/foreign/ldk_node/node_modules
	find . -name __pycache__ -type d -prune -exec rm -rf {} +
