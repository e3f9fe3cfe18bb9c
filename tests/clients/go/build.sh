#!/usr/bin/env bash
# Checks this module and builds it as DIR/go-redis-app. DIR/goroot links to the toolchain. Usage: build.sh DIR
set -euo pipefail
source=$(realpath "$(dirname "$0")")
mkdir -p "${1:?usage: build.sh DIR}" && cd "$1"
build=$PWD

# From version 1.21 on, Go downloads the toolchain that go.mod asks for. Debian 12 has 1.19, which can only fetch it as a module.
go=go
if [ -z "$(go env GOTOOLCHAIN)" ]; then
	toolchain=golang.org/toolchain@v0.0.1-$(sed -n 's/^toolchain //p' "$source/go.mod").$(go env GOHOSTOS)-$(go env GOHOSTARCH)
	GOMODCACHE=$build/modules go mod download -modcacherw "$toolchain"
	chmod -R +x "modules/$toolchain"/{bin,pkg/tool}
	go=$build/modules/$toolchain/bin/go
fi

cd "$source"
ln -sfn "$("$go" env GOROOT)" "$build/goroot"
"$build/goroot/bin/go" run cmd/gofmt -l . | (! grep .)
"$build/goroot/bin/go" vet .
"$build/goroot/bin/go" build -o "$build/go-redis-app" .
