#!/usr/bin/env bash
# Builds main.go with go-redis 9 as DIR/go-redis-app. Usage: build.sh DIR
#
# On Debian, the library comes from the machine's package mirror, so the build needs no Go module proxy. Only Debian
# unstable has version 9, so the library and a Go compiler that is new enough for it are unpacked into DIR.
# Other systems use Go modules.
set -euo pipefail
source=$(realpath "$(dirname "$0")/main.go")
mkdir -p "${1:?usage: build.sh DIR}" && cd "$1"
cp "$source" .

# shellcheck disable=SC2016 # apt expands the field.
mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' 2>/dev/null | sed -n 1p || true)
if [ -z "$mirror" ]; then
	[ -f go.mod ] || go mod init go-redis-app
	go mod tidy
	exec go build -o go-redis-app main.go
fi

if [ ! -d root ]; then
	rm -rf apt && mkdir -p apt/lists/partial apt/empty
	echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror unstable main" >apt/sources.list
	options=(-o "Dir::Etc::SourceList=$PWD/apt/sources.list" -o "Dir::Etc::SourceParts=$PWD/apt/empty"
		-o "Dir::State::Lists=$PWD/apt/lists" -o "Dir::Cache=$PWD/apt")
	apt-get -qq "${options[@]}" update
	go=$(apt-cache "${options[@]}" depends golang-go/unstable | grep -o 'golang-1\.[0-9]*' | sed -n 1p)
	packages=("$go"-{go,src} golang-github-{redis-go-redis,cespare-xxhash-v2,dgryski-go-rendezvous}-dev)
	(cd apt && apt-get -qq "${options[@]}" download "${packages[@]}")
	for package in apt/*.deb; do dpkg-deb -x "$package" apt/root; done
	mv apt/root root && rm -rf apt
fi
# Without modules, the version in the import path must be a directory.
for module in redis/go-redis/v9 cespare/xxhash/v2; do
	path=root/usr/share/gocode/src/github.com/$module
	[ -e $path ] || ln -s . $path
done
GOROOT=$(echo "$PWD"/root/usr/lib/go-1.*)
export GOROOT GOPATH=$PWD/root/usr/share/gocode GO111MODULE=off CGO_ENABLED=0
"$GOROOT/bin/go" build -o go-redis-app main.go
