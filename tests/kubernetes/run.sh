#!/usr/bin/env bash
# Tests the Helm chart on a one-node Kubernetes. Needs root, Debian 12 and micromamba.
#
# usage: run.sh DIR TIDEWATER PYTHON [SCENARIO]...
# DIR keeps the programs and the base image between runs, and the logs of the last run. PYTHON must have redis-py.
# Nothing is installed on the machine. Kubernetes runs in private namespaces that have no link to the outside, and all
# its processes end with this script.
set -euo pipefail

[ $# -ge 3 ] || { echo "usage: run.sh DIR TIDEWATER PYTHON [SCENARIO]..." >&2; exit 2; }
[ "$(id -u)" = 0 ] || { echo "private namespaces and containers need root" >&2; exit 1; }
here=$(dirname "$(realpath "$0")")
mkdir -p "$1"
dir=$(realpath "$1") program=$(realpath "$2") python=$3

if [ ! -x "$dir/conda/bin/helm" ]; then
    command -v micromamba >/dev/null || { echo "install micromamba, then try again" >&2; exit 1; }
    micromamba create --quiet --yes --prefix "$dir/conda" --channel conda-forge \
        kubernetes-server=1.34 kubernetes-node=1.34 kubernetes-client=1.34 kubernetes-helm
fi

# The packages are unpacked instead of installed, because installing them starts servers.
wanted=(etcd-server containerd crun iproute2 containernetworking-plugins dnsmasq-base podman debootstrap openssl age)
if [ "$(cat "$dir/debian/wanted" 2>/dev/null)" != "${wanted[*]}" ]; then
    rm -rf "$dir/debian"
    apt-get update -qq
    mapfile -t packages < <(apt-get install --simulate --no-install-recommends "${wanted[@]}" | awk '$1 == "Inst" { print $2 }')
    mkdir -p "$dir/unpacking"/{etc,usr}
    for package in "${packages[@]}"; do
        (cd "$dir/unpacking" && apt-get download -qq "$package" 2>/dev/null && dpkg-deb -x ./*.deb . && rm ./*.deb)
    done
    echo "${wanted[*]}" >"$dir/unpacking/wanted"
    mv "$dir/unpacking" "$dir/debian"
fi

private=(unshare --mount --uts --ipc --pid --fork --kill-child --mount-proc --propagation private)
export PATH="$dir/conda/bin:$PATH"
# Building the image needs the package mirror, so only this step has the machine's network.
"${private[@]}" "$here/box.sh" "$dir" "$here/image.sh" "$dir" "$program"
exec "${private[@]}" --net "$here/box.sh" "$dir" "$python" -B -u "$here/chart.py" "$dir" "${@:4}"
