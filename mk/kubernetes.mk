# Lints the Helm chart, and tests it on a one-node Kubernetes. To test a binary that is already built, run
# `make test-kubernetes KUBERNETES_PROGRAM=PATH`. ARGS selects scenarios of tests/kubernetes/chart.py.

CHART := deploy/helm/tidewater
KUBERNETES_DIR := $(abspath $(TARGET_DIR))/kubernetes

.PHONY: lint-helm test-kubernetes

lint: lint-helm

# The three runs cover the optional templates too.
lint-helm:
	@if command -v helm >/dev/null; then \
		for values in replicas=3 replicas=5,zones=true,monitoring.enabled=true,backup.bucket=s3://b,backup.bucketSecret=s \
			backup.claim=b,backup.keySecret=k,restore.backup=1,restore.id=1; do \
			helm lint --strict --quiet $(CHART) --set "$$values" && helm template $(CHART) --set "$$values" >/dev/null || exit 1; \
		done; \
		python3 -B -m unittest discover --quiet --start-directory tests/kubernetes; \
	else echo "helm is not installed, so the chart is not linted"; fi

test-kubernetes: $(if $(KUBERNETES_PROGRAM),,build setup-test) ## grow, roll, shrink and restore the Helm chart under load (needs root and micromamba)
	tests/kubernetes/run.sh $(KUBERNETES_DIR) $(or $(KUBERNETES_PROGRAM),$(TARGET_DIR)/debug/tidewater) $(TIDEWATER_PYTHON) $(ARGS)
