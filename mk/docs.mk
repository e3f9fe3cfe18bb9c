# Builds the manual as a site, and checks its links.

MDBOOK_DIR := $(abspath $(TARGET_DIR))/mdbook
MDBOOK_PATH := $$PATH:$(MDBOOK_DIR)/bin
MDBOOK_VERSION := 0.5.2

.PHONY: docs setup-docs lint-docs

lint: lint-docs

lint-docs:
	@missing=""; command -v python3 >/dev/null || missing=" python3"; $(call install,$$missing)
	python3 -B -m unittest discover --quiet --start-directory tests/docs
	python3 tests/docs/check.py

# Debian 12 has no package of mdBook. conda-forge has a built one, and Cargo compiles it in a few minutes.
setup-docs:
	@export PATH="$(MDBOOK_PATH)"; command -v mdbook >/dev/null || { \
		echo "installing mdBook into $(MDBOOK_DIR)"; \
		if command -v micromamba >/dev/null; then \
			micromamba create --quiet --yes --prefix $(MDBOOK_DIR) --channel conda-forge mdbook=$(MDBOOK_VERSION); \
		else \
			cargo install --locked --root $(MDBOOK_DIR) --version $(MDBOOK_VERSION) mdbook; \
		fi; }

docs: setup-docs lint-docs ## build the manual as a site with search, in target/book
	PATH="$(MDBOOK_PATH)" mdbook build docs --dest-dir $(abspath $(TARGET_DIR))/book
	@echo "open $(abspath $(TARGET_DIR))/book/index.html"
