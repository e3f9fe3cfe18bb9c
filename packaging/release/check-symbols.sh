#!/usr/bin/env bash
# Fails if a program needs a shared library or a symbol version that RHEL 9 lacks. `make dist-programs` runs this script.
#
#   packaging/release/check-symbols.sh PROGRAM...
set -euo pipefail
export LC_ALL=C
[ $# -gt 0 ] || { echo "usage: check-symbols.sh PROGRAM..." >&2; exit 2; }
command -v readelf >/dev/null || { echo "readelf is missing: install binutils" >&2; exit 1; }

# RHEL 9 has glibc 2.34 and the runtime libraries of GCC 11.
declare -A newest=([GLIBC]=2.34 [GLIBCXX]=3.4.29 [CXXABI]=1.3.13 [GCC]=11.0)
libraries='^(lib(c|m|dl|rt|pthread|util|gcc_s|stdc\+\+)|ld-linux-(x86-64|aarch64))\.so\.[0-9]+$'

# A version without a number, such as GLIBC_ABI_DT_RELR, counts as missing.
is_available() {
	[[ $1 =~ ^([A-Z]+)_([0-9.]+)$ ]] || return 1
	local limit=${newest[${BASH_REMATCH[1]}]:-}
	[ -n "$limit" ] && printf '%s\n' "${BASH_REMATCH[2]}" "$limit" | sort --version-sort --check=quiet
}

status=0
refuse() {
	echo "$1" >&2
	status=1
}

for program; do
	# readelf reports a truncated file, but still exits with 0.
	if ! elf=$(readelf --wide --file-header --dynamic --version-info --dyn-syms -- "$program" 2>&1) || [[ $elf == *"readelf: Error"* ]]; then
		refuse "$program is not a readable ELF program"
		continue
	fi
	while read -r library; do
		[[ $library =~ $libraries ]] || refuse "$program needs $library, which is not a base library of RHEL 9"
	done < <(sed -n 's/.*(NEEDED).*\[\(.*\)\]$/\1/p' <<<"$elf")
	while read -r version; do
		is_available "$version" && continue
		symbols=$(awk -F '[ @]+' -v version="$version" '/ UND / && $(NF - 1) == version { printf " %s", $(NF - 2) }' <<<"$elf")
		refuse "$program needs $version, which RHEL 9 lacks${symbols:+:$symbols}"
	done < <(awk '$2 == "Name:" && $4 == "Flags:" { print $3 }' <<<"$elf" | sort -u)
done
[ $status = 0 ] || echo "'make release' on Debian 12 builds programs that need nothing newer than RHEL 9" >&2
exit $status
