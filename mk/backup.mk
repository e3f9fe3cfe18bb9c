# Tests and measurements of backups. The S3 server is SeaweedFS from conda-forge; set WEED to use your own `weed`.

SEAWEEDFS := $(abspath $(TARGET_DIR))/seaweedfs
WEED ?= $(SEAWEEDFS)/bin/weed

.PHONY: test-backup bench-backup

test-backup: build ## back up and restore with a directory and with a real S3 server (needs micromamba)
	@missing=""; \
	command -v age >/dev/null || missing="$$missing age"; \
	command -v curl >/dev/null || missing="$$missing curl"; \
	command -v python3 >/dev/null || missing="$$missing python3"; \
	$(call install,$$missing)
	@command -v $(WEED) >/dev/null || { \
		command -v micromamba >/dev/null || { echo "install micromamba, or set WEED to SeaweedFS's weed program"; exit 1; }; \
		micromamba create --quiet --yes --prefix $(SEAWEEDFS) --channel conda-forge seaweedfs; }
	$(SUITES) $(ARGS) --test suites --no-run
	tests/backup/with-s3.sh $(WEED) $(SUITES) $(ARGS) --test suites backup:: -- --include-ignored

bench-backup: bench-build ## backup duration, recovery time and incremental size with a million keys (under 5 minutes)
	tests/backup/measure.sh $(TARGET_DIR)/$(PROFILE)/tidewater
