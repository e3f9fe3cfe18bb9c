# Long runs of the simulator.

SOAK_SEEDS := 10000
# Each run takes seeds that no earlier run has had.
SOAK_FIRST := $(shell date +%s)0000

.PHONY: sim-soak

# The development profile keeps the assertions, and its dependencies are built already.
sim-soak: setup-build ## run 10,000 fresh swarm seeds of the simulator, optimized and with assertions (SOAK_SEEDS=N for fewer)
	cargo run --config profile.dev.package.tidewater.opt-level=3 --bin tidewater -- \
		sim --swarm --seeds $(SOAK_FIRST)..$$(($(SOAK_FIRST) + $(SOAK_SEEDS))) $(ARGS)
