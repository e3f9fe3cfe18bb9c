# Long runs of the simulator.

SOAK_SEEDS := 10000
# Each run takes seeds that no earlier run has had.
SOAK_FIRST := $(shell date +%s)0000
SOAK_PROFILE := debug=false package.tidewater.debug-assertions=true package.tidewater.codegen-units=16

.PHONY: sim-soak

sim-soak: setup-build ## run 10,000 fresh swarm seeds of the simulator, optimized and with assertions (SOAK_SEEDS=N for fewer)
	cargo run --release $(addprefix --config profile.release.,$(SOAK_PROFILE)) --bin tidewater -- \
		sim --swarm --seeds $(SOAK_FIRST)..$$(($(SOAK_FIRST) + $(SOAK_SEEDS))) $(ARGS)
