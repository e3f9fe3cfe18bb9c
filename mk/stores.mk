# The comparison with Redis Cluster and etcd. Installing their Debian packages would start services, so a missing server is
# only unpacked into the target directory.

STORES_DIR := $(abspath $(TARGET_DIR))/stores
STORES_PATH := $$PATH:/usr/sbin:/sbin:$(STORES_DIR)/usr/bin
# A user namespace gives the right to create network namespaces, and leaves no files that belong to root.
STORES_ROOT := $$([ "$$(id -u)" = 0 ] || { unshare -rn true 2>/dev/null && echo unshare -r || echo sudo; })

.PHONY: setup-stores bench-stores test-stores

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

bench-stores: bench-build setup-stores ## lost writes and outages of Tidewater, Redis Cluster and etcd in one partition (5 minutes)
	$(STORES_ROOT) env PATH="$(STORES_PATH)" $(BENCH) stores $(ARGS)

test-stores: build setup-stores ## test the comparison with real Redis and etcd servers (5 minutes; needs root)
	PATH="$(STORES_PATH)" $(SUITES) --test suites bench_smoke::stores:: -- --ignored
