# Tests Redis client libraries against `tidewater dev`, and compares its replies with those of a real Redis server.

CLIENTS_VENV := $(abspath $(TARGET_DIR))/clients
CLIENTS_PIP := $(CLIENTS_VENV)/bin/pip install --quiet --disable-pip-version-check
CLIENTS_PHP := php-cli php-redis $(addprefix php-illuminate-,events queue redis) $(addprefix php-symfony-,cache semaphore)
CLIENTS_JS := tests/clients/js
CLIENTS_GO := $(abspath $(TARGET_DIR))/clients-go
CLIENTS_JAVA := $(abspath $(TARGET_DIR))/clients-java
# Set CLIENTS_PROGRAM to test a program that is already built.
CLIENTS_BUILD := $(if $(CLIENTS_PROGRAM),,build)
CLIENTS_TIDEWATER := $(abspath $(or $(CLIENTS_PROGRAM),$(TARGET_DIR)/debug/tidewater))

.PHONY: setup-clients-js setup-apps setup-apps-php setup-apps-go setup-apps-java lint-clients test-apps
.PHONY: test-job-faults test-differential bench-busy-key bench-jobs bench-refill

lint: lint-clients

setup-clients-js:
	@missing=""; command -v npm >/dev/null || missing=" nodejs npm"; $(call install,$$missing)
	@[ $(CLIENTS_JS)/node_modules -nt $(CLIENTS_JS)/package.json ] || { \
		npm install --prefix $(CLIENTS_JS) --no-package-lock --no-audit --no-fund --loglevel=error && touch $(CLIENTS_JS)/node_modules; }

lint-clients: setup-clients-js
	cd $(CLIENTS_JS) && node_modules/.bin/eslint .

# arq needs an older redis-py than Celery does, so it gets a directory of its own.
setup-apps:
	@missing=""; python3 -c 'import ensurepip, venv' 2>/dev/null || missing=" python3 python3-venv"; \
	command -v sidekiq >/dev/null || missing="$$missing ruby-sidekiq"; $(call install,$$missing)
	@[ $(CLIENTS_VENV)/installed -nt tests/clients/requirements.txt ] || { python3 -m venv $(CLIENTS_VENV) \
		&& $(CLIENTS_PIP) -r tests/clients/requirements.txt \
		&& $(CLIENTS_PIP) --upgrade --no-warn-conflicts --target $(CLIENTS_VENV)/arq 'arq>=0.26' \
		&& touch $(CLIENTS_VENV)/installed; }

setup-apps-php:
	@missing=""; for package in $(CLIENTS_PHP); do \
		dpkg -s $$package 2>/dev/null | grep -q 'ok installed' || missing="$$missing $$package"; \
	done; $(call install,$$missing)

setup-apps-go:
	@missing=""; command -v go >/dev/null || missing=" golang-go"; $(call install,$$missing)
	tests/clients/go/build.sh $(CLIENTS_GO)

# Maven only downloads the libraries. Some of them refer to optional ones, about which javac must not warn.
setup-apps-java:
	@command -v javac >/dev/null && command -v mvn >/dev/null || { echo "install JDK 25 and Maven 3.10, then try again"; exit 1; }
	@[ $(CLIENTS_JAVA)/installed -nt tests/clients/java/pom.xml ] || { rm -rf $(CLIENTS_JAVA) \
		&& mvn --batch-mode --quiet --file tests/clients/java dependency:copy-dependencies -DoutputDirectory=$(CLIENTS_JAVA)/lib \
		&& touch $(CLIENTS_JAVA)/installed; }
	javac --release 25 -Xlint:all,-path,-classfile -Werror -parameters -proc:none -cp '$(CLIENTS_JAVA)/lib/*' -d $(CLIENTS_JAVA)/classes \
		tests/clients/java/apps/*.java

# Ruby, PHP, Go and Java are checked here and by their setup, so that `make lint` does not have to install them.
test-apps: setup-clients-js setup-apps setup-apps-php setup-apps-go setup-apps-java $(CLIENTS_BUILD) ## run Redis clients, job queues, limiters and caches with default settings
	for file in tests/clients/apps/*.rb; do ruby -wc $$file || exit; done
	for file in tests/clients/apps/*.php; do php -l $$file || exit; done
	$(CLIENTS_VENV)/bin/python -B -m pytest -p no:cacheprovider tests/clients --tidewater=$(CLIENTS_TIDEWATER) \
		--go-build=$(CLIENTS_GO) --java-build=$(CLIENTS_JAVA) $(ARGS)

test-job-faults: setup-clients-js setup-apps $(CLIENTS_BUILD) ## count the jobs that Celery, Sidekiq and BullMQ lose or repeat during a kill and a partition (about 30 minutes)
	$(CLIENTS_VENV)/bin/python -Bu tests/clients/job_faults.py $(CLIENTS_TIDEWATER) --out $(TARGET_DIR)/job-faults $(ARGS)

test-differential: $(CLIENTS_BUILD) ## send random commands to Tidewater and redis-server, and compare the replies
	@missing=""; command -v redis-server >/dev/null || missing=" redis-server"; \
	command -v python3 >/dev/null || missing="$$missing python3"; $(call install,$$missing)
	python3 -B tests/clients/differential.py $(CLIENTS_TIDEWATER) $(ARGS)

bench-busy-key: bench-build ## rate of each kind of write by 100 clients to one key, with 30 ms round trips (2 minutes)
	python3 -Bu tests/clients/busy_key.py $(TARGET_DIR)/$(PROFILE)/tidewater $(ARGS)

bench-refill: bench-build ## time to fill an empty node, and the traffic of a full sync (about 4 minutes)
	python3 -Bu tests/clients/refill.py $(TARGET_DIR)/$(PROFILE)/tidewater

bench-jobs: bench-build setup-clients-js setup-apps ## rate and server CPU of Celery and BullMQ jobs on Tidewater and on Redis (about 10 minutes)
	@missing=""; command -v redis-server >/dev/null || missing=" redis-server"; $(call install,$$missing)
	$(CLIENTS_VENV)/bin/python -Bu tests/clients/job_rate.py $(TARGET_DIR)/$(PROFILE)/tidewater $(ARGS)
