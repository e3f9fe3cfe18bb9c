#!/usr/bin/env bash
# Builds the last stage of deploy/Dockerfile on a debootstrap base, with a program that is already built. Writes
# DIR/image.tar. It runs inside box.sh.
#
# usage: image.sh DIR TIDEWATER
set -euo pipefail

dir=$1 program=$2
deploy=$(dirname "$(realpath "$0")")/../../deploy
version=$(sed -n 's/^appVersion: "\(.*\)"/\1/p' "$deploy/helm/tidewater/Chart.yaml")
podman=(podman --cgroup-manager=cgroupfs --events-backend=none --runtime=crun)

if [ ! -f "$dir/base.tar" ]; then
    debootstrap --variant=minbase --include=ca-certificates bookworm /var/lib/base >"$dir/debootstrap.log"
    tar -C /var/lib/base --exclude='./var/cache/apt/archives/*.deb' -cf "$dir/base.partial" .
    mv "$dir/base.partial" "$dir/base.tar"
fi
"${podman[@]}" import --quiet --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' "$dir/base.tar" localhost/base

mkdir -p /var/lib/context/out
strip -o /var/lib/context/out/tidewater "$program"
sed -n '/^FROM debian/,$p' "$deploy/Dockerfile" >/var/lib/context/Dockerfile
# A development build can link a prebuilt RocksDB, which it looks for at its path in the checkout.
libraries=$(readelf --dynamic "$program" | sed -n 's/.*Library runpath: \[\(.*\)\]$/\1/p')
if [ -n "$libraries" ]; then
    cp -a "$libraries" /var/lib/context/libraries
    printf 'COPY ["libraries", "%s"]\n' "$libraries" >>/var/lib/context/Dockerfile
fi
echo 'RUN tidewater --version' >>/var/lib/context/Dockerfile
"${podman[@]}" build --quiet --format=docker --isolation=chroot --network=host --pull-never --layers=false \
    --from localhost/base --build-context build=/var/lib/context --tag "localhost/tidewater:$version" /var/lib/context
# Every pod also needs an image whose process only waits.
printf 'FROM localhost/base\nENTRYPOINT ["sleep", "infinity"]\n' >/var/lib/context/Dockerfile
"${podman[@]}" build --quiet --format=docker --isolation=chroot --pull-never --tag localhost/pause:1 /var/lib/context
rm -f "$dir/image.tar"
"${podman[@]}" save --quiet --multi-image-archive --output "$dir/image.tar" "localhost/tidewater:$version" localhost/pause:1
