# Lints the dashboard, and tests the dashboard and the OpenAPI document against a local cluster.

HTTP_TOOLS := tests/http/node_modules/.bin
SCHEMATHESIS := $(abspath $(TARGET_DIR))/schemathesis
# Set HTTP_PROGRAM to test a program that is already built.
HTTP_BUILD := $(if $(HTTP_PROGRAM),,build)
WITH_CLUSTER := python3 $(abspath tests/http/with_cluster.py) $(abspath $(or $(HTTP_PROGRAM),$(TARGET_DIR)/debug/tidewater))

.PHONY: setup-curl setup-dashboard lint-dashboard test-diagnosis test-dashboard test-openapi

lint: lint-dashboard

test: test-diagnosis

# The tests of the HTTP API run curl.
setup-test: setup-curl

setup-curl:
	@missing=""; command -v curl >/dev/null || missing=" curl"; $(call install,$$missing)

setup-dashboard:
	@missing=""; command -v npm >/dev/null || missing=" nodejs npm"; $(call install,$$missing)
	@[ tests/http/node_modules -nt tests/http/package.json ] || { \
		npm install --prefix tests/http --no-package-lock --no-audit --no-fund --loglevel=error && touch tests/http/node_modules; }

lint-dashboard: setup-dashboard
	$(HTTP_TOOLS)/eslint --config tests/http/eslint.config.js src/api/http/dashboard tests/http/*.js
	$(HTTP_TOOLS)/tsc --project tests/http

test-diagnosis: setup-dashboard
	node tests/http/diagnosis.test.js

test-dashboard: setup-dashboard $(HTTP_BUILD) ## partition and heal a cluster from the dashboard in headless Chromium, with screenshots
	@missing=""; command -v "$${CHROMIUM:-chromium}" >/dev/null || missing=" chromium fonts-dejavu-core"; $(call install,$$missing)
	$(WITH_CLUSTER) --allow-faults --zones=3 -- node tests/http/dashboard.test.js {url} $(TARGET_DIR)/screenshots
	node tests/http/large_cluster.test.js $(TARGET_DIR)/screenshots

test-openapi: $(HTTP_BUILD) ## test the HTTP API against its OpenAPI document with schemathesis
	@missing=""; python3 -c 'import ensurepip, venv' 2>/dev/null || missing=" python3 python3-venv"; $(call install,$$missing)
	@[ -x $(SCHEMATHESIS)/bin/st ] || { python3 -m venv $(SCHEMATHESIS) \
		&& $(SCHEMATHESIS)/bin/pip install --quiet --disable-pip-version-check 'schemathesis~=4.32'; }
	$(call schemathesis,schemathesis.toml)
	export RUN_UUID=$$(printf '%012x7%019d' $$(date +%s%3N) 0); $(call schemathesis,schemathesis-writes.toml) --phases fuzzing

define schemathesis
cd $(SCHEMATHESIS) && $(WITH_CLUSTER) -- bin/st --config-file $(abspath tests/http/$(1)) \
	run {url}/openapi.json --checks all --max-examples 30 --generation-deterministic $(ARGS)
endef
