# Tests the files in deploy/monitoring with Debian's Prometheus. To test a binary that is already built, run
# `make test-monitoring-with TIDEWATER_BINARY=PATH`.

PROMETHEUS_DIR := $(abspath $(TARGET_DIR))/prometheus
TIDEWATER_BINARY ?= $(TARGET_DIR)/debug/tidewater

.PHONY: setup-monitoring test-monitoring test-monitoring-with

# The package is unpacked instead of installed, because installing it starts a server that listens on all interfaces.
setup-monitoring:
	@missing=""; command -v python3 >/dev/null || missing=" python3"; $(call install,$$missing)
	@export PATH="$$PATH:$(PROMETHEUS_DIR)/usr/bin"; command -v prometheus >/dev/null && command -v promtool >/dev/null || { \
		command -v apt-get >/dev/null || { echo "install prometheus and promtool, then try again"; exit 1; }; \
		echo "unpacking Debian's prometheus package into $(PROMETHEUS_DIR)"; \
		sudo=""; [ "$$(id -u)" = 0 ] || sudo="sudo"; \
		mkdir -p $(PROMETHEUS_DIR) && cd $(PROMETHEUS_DIR) && $$sudo apt-get update -qq \
			&& apt-get download -qq prometheus $$(apt-cache pkgnames promtool) \
			&& for package in *.deb; do dpkg-deb -x "$$package" . && rm "$$package"; done; }

test-monitoring: build ## test the alert rules, and time the node-down alert with a real Prometheus (about a minute)
	@$(MAKE) --no-print-directory test-monitoring-with

test-monitoring-with: setup-monitoring
	PATH="$$PATH:$(PROMETHEUS_DIR)/usr/bin" python3 tests/monitoring/prometheus.py $(TIDEWATER_BINARY)
