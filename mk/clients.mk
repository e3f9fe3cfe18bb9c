# Tests Redis client libraries against `tidewater dev`, and compares its replies with those of a real Redis server.

CLIENTS_VENV := $(abspath $(TARGET_DIR))/clients
CLIENTS_JS := tests/clients/js
# Set CLIENTS_PROGRAM to test a program that is already built.
CLIENTS_BUILD := $(if $(CLIENTS_PROGRAM),,build)
CLIENTS_TIDEWATER := $(abspath $(or $(CLIENTS_PROGRAM),$(TARGET_DIR)/debug/tidewater))

.PHONY: setup-clients-js lint-clients test-apps test-differential

lint: lint-clients

setup-clients-js:
	@missing=""; command -v npm >/dev/null || missing=" nodejs npm"; $(call install,$$missing)
	@[ $(CLIENTS_JS)/node_modules -nt $(CLIENTS_JS)/package.json ] || { \
		npm install --prefix $(CLIENTS_JS) --no-package-lock --no-audit --no-fund --loglevel=error && touch $(CLIENTS_JS)/node_modules; }

lint-clients: setup-clients-js
	cd $(CLIENTS_JS) && node_modules/.bin/eslint .

test-apps: setup-clients-js $(CLIENTS_BUILD) ## run redis-py, Django, Flask-Limiter, node-redis, ioredis and Socket.IO with default settings
	@missing=""; python3 -c 'import ensurepip, venv' 2>/dev/null || missing=" python3 python3-venv"; $(call install,$$missing)
	@[ $(CLIENTS_VENV)/installed -nt tests/clients/requirements.txt ] || { python3 -m venv $(CLIENTS_VENV) \
		&& $(CLIENTS_VENV)/bin/pip install --quiet --disable-pip-version-check -r tests/clients/requirements.txt \
		&& touch $(CLIENTS_VENV)/installed; }
	$(CLIENTS_VENV)/bin/python -B -m pytest -p no:cacheprovider tests/clients --tidewater=$(CLIENTS_TIDEWATER) $(ARGS)

test-differential: $(CLIENTS_BUILD) ## send random commands to Tidewater and redis-server, and compare the replies
	@missing=""; command -v redis-server >/dev/null || missing=" redis-server"; \
	command -v python3 >/dev/null || missing="$$missing python3"; $(call install,$$missing)
	python3 -B tests/clients/differential.py $(CLIENTS_TIDEWATER) $(ARGS)
