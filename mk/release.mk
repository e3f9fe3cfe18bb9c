# The files of a release, which .github/workflows/release.yml builds on a version tag. The dist-* targets package the programs
# that `make release` has built; set DIST_PROGRAMS to a directory to package others.

DIST_VERSION := $(shell sed -n '/^version = /{s/.*"\(.*\)"/\1/p;q}' Cargo.toml)
DIST_PROGRAMS := $(TARGET_DIR)/dist
DIST_DIR := $(abspath $(TARGET_DIR))/packages/$(DIST_VERSION)
DIST_STAGE := $(abspath $(TARGET_DIR))/dist-stage
DIST_NAME := tidewater-$(DIST_VERSION)-linux-$(shell uname -m)
DIST_FILES := $(DIST_PROGRAMS)/tidewater $(DIST_PROGRAMS)/tidewater-bench
DIST_IMAGE := localhost/tidewater:$(DIST_VERSION)
DOCKER := docker

.PHONY: dist dist-version dist-programs dist-archive dist-deb dist-image dist-chart dist-checksums lint-workflows audit

dist: dist-archive dist-deb dist-image dist-chart ## after `make release`: an archive, the deb, the image, the chart and checksums, in target/packages
	@$(MAKE) --no-print-directory dist-checksums

# Checks that every file has the version in Cargo.toml, and that DIST_TAG has it if it is set.
dist-version:
	@expect() { [ "$$2" = "$$3" ] || { echo "$$1 is '$$2', but Cargo.toml requires '$$3'" >&2; exit 1; }; }; \
	expect "the tag" "$${DIST_TAG-v$(DIST_VERSION)}" v$(DIST_VERSION); \
	for field in version appVersion; do \
		expect "the chart's $$field" "$$(sed -n "s/^$$field: //p" $(CHART)/Chart.yaml | tr -d '"')" $(DIST_VERSION); \
	done; \
	expect "the version in packaging/deb/changelog" "$$(sed -nE '1{s/.*\((.*)\).*/\1/;s/-[0-9]+$$//;p}' packaging/deb/changelog)" $(DIST_VERSION)

# Checks that the programs have this version, and need no library or symbol version that RHEL 9 lacks.
dist-programs: dist-version
	@for program in $(DIST_FILES); do \
		$$program --version | grep -qwF $(DIST_VERSION) \
			|| { echo "$$program is missing or is not version $(DIST_VERSION): run 'make release'" >&2; exit 1; }; \
	done
	@packaging/release/check-symbols.sh $(DIST_FILES)
	@mkdir -p $(DIST_DIR)

dist-archive: dist-programs
	rm -rf $(DIST_STAGE)/$(DIST_NAME)
	install -D -t $(DIST_STAGE)/$(DIST_NAME) $(DIST_FILES)
	install -m 644 -t $(DIST_STAGE)/$(DIST_NAME) LICENSE README.md deploy/node.toml deploy/tidewater.service
	tar -C $(DIST_STAGE) --sort=name --owner=0 --group=0 -czf $(DIST_DIR)/$(DIST_NAME).tar.gz $(DIST_NAME)

dist-deb: dist-programs setup-deb
	PATH="$$PATH:$(DEB_TOOLS)/bin" packaging/deb/build.sh $(DIST_PROGRAMS) $(DIST_DIR)

# The programs take the place of the Dockerfile's build stage. The added step fails if they need a newer C library than the image's.
dist-image: dist-programs
	install -D -t $(DIST_STAGE)/image/out $(DIST_FILES)
	{ sed -n '/^FROM debian/,$$p' deploy/Dockerfile; echo 'RUN tidewater --version'; } >$(DIST_STAGE)/image/Dockerfile
	BUILDAH_FORMAT=docker $(DOCKER) build --build-context build=$(DIST_STAGE)/image --tag $(DIST_IMAGE) $(DIST_STAGE)/image
	set -o pipefail; $(DOCKER) save $(DIST_IMAGE) | gzip >$(DIST_DIR)/$(DIST_NAME)-image.tar.gz

dist-chart: dist-version lint-helm
	helm package $(CHART) --destination $(DIST_DIR)

dist-checksums:
	cd $(DIST_DIR) && sha256sum tidewater* >SHA256SUMS

lint: lint-workflows

lint-workflows:
	@if command -v actionlint >/dev/null; then actionlint .github/workflows/*.yml; \
	else echo "actionlint is not installed, so the workflows are not linted"; fi

audit: ## check the dependencies' advisories, licenses and sources (needs cargo-deny; ARGS selects checks)
	cargo deny --locked check $(ARGS)
