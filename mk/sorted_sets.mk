# Measurements of sorted sets and HyperLogLogs.

.PHONY: bench-sorted-sets

bench-sorted-sets: bench-build ## latency of commands on a sorted set with a million members
	@missing=""; command -v redis-benchmark >/dev/null || missing=" redis-tools"; $(call install,$$missing)
	tests/sorted_sets/measure.sh $(TARGET_DIR)/$(PROFILE)/tidewater
