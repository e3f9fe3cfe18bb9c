# The comparisons with Redis Cluster, etcd and Cassandra. Installing their Debian packages would start services, so a missing
# server is only unpacked into the target directory.

STORES_DIR := $(abspath $(TARGET_DIR))/stores
STORES_PATH := $$PATH:/usr/sbin:/sbin:$(STORES_DIR)/usr/bin
# A user namespace gives the right to create network namespaces, and leaves no files that belong to root.
STORES_ROOT := $$([ "$$(id -u)" = 0 ] || { unshare -rn true 2>/dev/null && echo unshare -r || echo sudo; })
# Set CASSANDRA_HOME to use a Cassandra 5.0 that is already installed.
STORES_CASSANDRA := $(STORES_DIR)/cassandra
# Cassandra 5.0 does not run on a newer JDK, which may be the machine's default.
STORES_ENV = PATH="$(STORES_PATH)" CASSANDRA_HOME="$(or $(CASSANDRA_HOME),$(STORES_CASSANDRA))" \
	$$(for jdk in /usr/lib/jvm/*-17-*; do [ ! -x $$jdk/bin/java ] || { echo JAVA_HOME=$$jdk; break; }; done)

.PHONY: setup-stores setup-cassandra bench-build-cassandra bench-stores bench-cassandra test-stores

# Debian's redis-server is a link to a program in redis-tools, which has no service.
setup-stores:
	@export PATH="$(STORES_PATH)"; missing=""; \
	command -v ip >/dev/null || missing="$$missing iproute2"; \
	command -v redis-server >/dev/null || command -v redis-check-rdb >/dev/null || missing="$$missing redis-tools"; \
	$(call install,$$missing)
	@mkdir -p $(STORES_DIR)/usr/bin
	@export PATH="$(STORES_PATH)"; command -v redis-server >/dev/null \
		|| ln -sf "$$(command -v redis-check-rdb)" $(STORES_DIR)/usr/bin/redis-server
	@export PATH="$(STORES_PATH)"; command -v etcd >/dev/null || { \
		command -v apt-get >/dev/null || { echo "install etcd, then try again"; exit 1; }; \
		echo "unpacking Debian's etcd-server package into $(STORES_DIR)"; \
		sudo=""; [ "$$(id -u)" = 0 ] || sudo="sudo"; \
		cd $(STORES_DIR) && $$sudo apt-get update -qq && apt-get download -qq etcd-server \
			&& dpkg-deb -x etcd-server_*.deb . && rm etcd-server_*.deb; }

setup-cassandra:
	@export PATH="$(STORES_PATH)"; missing=""; \
	command -v ip >/dev/null || missing="$$missing iproute2"; \
	ls /usr/lib/jvm/*-17-*/bin/java >/dev/null 2>&1 || [ -n "$$JAVA_HOME" ] || missing="$$missing openjdk-17-jre-headless"; \
	ldconfig -p | grep -qF libjemalloc.so.2 || missing="$$missing libjemalloc2"; \
	[ -n "$(CASSANDRA_HOME)" ] || command -v mvn >/dev/null || missing="$$missing maven"; \
	$(call install,$$missing)
	@[ -n "$(CASSANDRA_HOME)" ] || [ $(STORES_CASSANDRA)/installed -nt bench/cassandra/pom.xml ] || { \
		echo "downloading Cassandra into $(STORES_CASSANDRA)"; rm -rf $(STORES_CASSANDRA) \
		&& mvn --batch-mode --quiet --file bench/cassandra dependency:copy-dependencies -DoutputDirectory=$(STORES_CASSANDRA)/lib \
		&& touch $(STORES_CASSANDRA)/installed; }

bench-build-cassandra: setup-optimized setup-cassandra
	$(if $(filter release fast,$(PROFILE)),,$(error PROFILE must be release or fast, not '$(PROFILE)'))
	cargo build --profile $(PROFILE) --features cassandra --bins

# The driver is built only if ARGS names a Cassandra store.
bench-stores: $(if $(findstring cassandra,$(ARGS)),bench-build-cassandra,bench-build) setup-stores ## lost writes and outages of Tidewater, Redis Cluster and etcd in one partition (5 minutes)
	$(STORES_ROOT) env $(STORES_ENV) $(BENCH) stores $(ARGS)

bench-cassandra: bench-build-cassandra ## CPU, peak rate, p99, memory and recovery of Tidewater and Cassandra at quorum (about an hour; needs root)
	$(STORES_ROOT) env $(STORES_ENV) $(BENCH) compare-cassandra $(ARGS)

# The tests run one at a time, because three JVMs fill a small machine.
test-stores: setup-build setup-stores setup-cassandra ## test the comparisons with real Redis, etcd and Cassandra servers (15 minutes; needs root)
	cargo build $(DEV) --features cassandra --bins
	env $(STORES_ENV) $(SUITES) --features tidewater/cassandra --test suites bench_smoke::stores:: -- --ignored --test-threads=1
