# Long runs of the simulator. They share one build: the `fast` profile with assertions.

FAST_WITH_ASSERTIONS := --profile fast --config profile.fast.package.tidewater.debug-assertions=true
SOAK_SEEDS := 10000
# Each run takes seeds that no earlier run has had.
SOAK_FIRST := $(shell date +%s)0000
fresh_seeds = $(SOAK_FIRST)..$$(($(SOAK_FIRST) + $(1)))

.PHONY: sim sim-soak test-sim

sim: setup-optimized ## run `tidewater sim ARGS`, optimized and with assertions
	cargo run $(FAST_WITH_ASSERTIONS) -- sim $(ARGS)

sim-soak: setup-optimized ## run 10,000 fresh swarm seeds of the simulator, optimized and with assertions (SOAK_SEEDS=N for fewer)
	cargo run $(FAST_WITH_ASSERTIONS) -- sim --swarm --seeds $(call fresh_seeds,$(SOAK_SEEDS)) $(ARGS)

# Selecting `tidewater` too enables its default features, as in the two targets above.
test-sim: setup-optimized ## run 3,150 new seeds with their coverage assertions, and detect every injected bug
	$(SUITES) -p tidewater $(FAST_WITH_ASSERTIONS) --test sim_full $(ARGS)
