# Lints the Python files with ruff. `ruff.toml` lists the files that predate the check.

RUFF := $(VENV)/bin/ruff

.PHONY: lint-python

lint: lint-python

lint-python: setup-test
	@[ -x $(RUFF) ] || $(VENV)/bin/pip install --quiet --disable-pip-version-check ruff
	$(RUFF) check --no-cache .
