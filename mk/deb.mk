# The Debian package. Set DEB_PROGRAMS to a directory to package programs that are already built, such as those that
# `make release` leaves in target/dist.

DEB_BUILD := $(if $(DEB_PROGRAMS),,optimized)
DEB_TOOLS := $(abspath $(TARGET_DIR))/cargo-deb

.PHONY: deb test-deb setup-deb

# dpkg-shlibdeps, from dpkg-dev, finds the libraries that the package depends on.
setup-deb:
	@missing=""; command -v dpkg-shlibdeps >/dev/null || missing=" dpkg-dev"; $(call install,$$missing)
	@command -v cargo-deb >/dev/null || [ -x $(DEB_TOOLS)/bin/cargo-deb ] \
		|| cargo install --debug --locked --target-dir $(TARGET_DIR) --root $(DEB_TOOLS) --version '^3.8' cargo-deb

deb: setup-deb $(DEB_BUILD) ## build a Debian package of both programs, fully optimized, in target/debian
	PATH="$$PATH:$(DEB_TOOLS)/bin" packaging/deb/build.sh $(or $(DEB_PROGRAMS),$(TARGET_DIR)/release) $(TARGET_DIR)/debian $(ARGS)

test-deb: deb ## build the Debian package, and check it with lintian
	@missing=""; command -v lintian >/dev/null || missing=" lintian"; $(call install,$$missing)
	lintian --fail-on error,warning "$$(ls -t $(TARGET_DIR)/debian/tidewater_*.deb | head -1)"
