#!/usr/bin/env bash
# Runs a command with the unpacked Debian packages laid over the machine's files, and with the machine's settings
# protected. `run.sh` starts it as the first process of new namespaces.
#
# usage: box.sh DIR COMMAND...
set -euo pipefail

[ $$ = 1 ] || { echo "box.sh changes mounts, so it runs only in the namespaces of run.sh" >&2; exit 1; }
dir=$1 box=$1/box
shift
rm -rf "$box"
mkdir -p "$box"/{etc,usr}/{upper,work} "$box"/var/{lib,log,cache}
# In a container these files are mounts, which an overlay would hide.
cp -L /etc/resolv.conf /etc/hosts "$box/etc/upper"
for top in etc usr; do
    mount -t overlay overlay -o "lowerdir=/$top:$dir/debian/$top,upperdir=$box/$top/upper,workdir=$box/$top/work" "/$top"
done
for name in lib log cache; do
    mount --bind "$box/var/$name" "/var/$name"
done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm

# No control group is created or changed. crun refuses a mix of both versions.
if mountpoint -q /sys/fs/cgroup/unified; then
    umount /sys/fs/cgroup/unified
fi
for group in /sys/fs/cgroup /sys/fs/cgroup/*; do
    if [ ! -L "$group" ] && mountpoint -q "$group"; then
        mount -o remount,bind,ro "$group"
    fi
done

# The kubelet would change these machine-wide settings, so it gets plain files with the values that it wants.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    name=${setting%=*}
    echo "${setting#*=}" >"/run/${name##*/}"
    if [ -e "/proc/sys/$name" ]; then
        mount --bind "/run/${name##*/}" "/proc/sys/$name"
    fi
done
mount --make-rshared /

# This shell stays the first process, because it must reap the containers' orphans.
"$@" &
wait $!
