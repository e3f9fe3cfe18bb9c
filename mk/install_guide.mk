# Tests docs/install.md and the benchmark of a running cluster. To test programs that are already built, run
# `make test-install-guide GUIDE_PROGRAMS=DIR`.

.PHONY: test-install-guide

test-install-guide: $(if $(GUIDE_PROGRAMS),,build) ## install a cluster as the manual says, and benchmark it while nftables cuts links (3 minutes; needs root)
	@export PATH="$$PATH:/usr/sbin:/sbin"; missing=""; \
	command -v ip >/dev/null || missing="$$missing iproute2"; \
	command -v nft >/dev/null || missing="$$missing nftables"; \
	command -v redis-cli >/dev/null || missing="$$missing redis-tools"; \
	command -v python3 >/dev/null || missing="$$missing python3"; \
	$(call install,$$missing)
	$$([ "$$(id -u)" = 0 ] || echo sudo) python3 -B tests/install_guide/run.py \
		$(or $(GUIDE_PROGRAMS),$(TARGET_DIR)/debug) $(TARGET_DIR)/install-guide
