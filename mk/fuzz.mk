# Runs the fuzz targets in `fuzz`. Sanitizers need a nightly compiler, so the default is to run without one.

FUZZ_SECONDS := 600
FUZZ_SANITIZER := none
FUZZ_TARGETS := $(basename $(notdir $(wildcard fuzz/fuzz_targets/*.rs)))

.PHONY: fuzz lint-fuzz

fuzz: setup-test ## fuzz each parser for FUZZ_SECONDS (default 600)
	@command -v cargo-fuzz >/dev/null || cargo install --locked cargo-fuzz
	python3 fuzz/seed.py
	for target in $(FUZZ_TARGETS); do \
		cargo fuzz run --sanitizer $(FUZZ_SANITIZER) $$target -- -max_total_time=$(FUZZ_SECONDS) || exit 1; \
	done

lint: lint-fuzz

lint-fuzz:
	rustfmt --check --edition 2024 fuzz/fuzz_targets/*.rs
