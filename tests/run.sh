#!/usr/bin/env bash
# Builds and runs tests in the development profile, and prints the time of each step. The Makefile calls this script.
#
#   tests/run.sh default | slow | long | only PATTERN
#
# A test's full name begins with its suite: `unit`, `bench`, or a module of `tests/main.rs`. `slow.txt` and `alone.txt` list
# the tests of the slow tier, and `long.txt` those of the long tier. Every other test is in the default tier.
set -euo pipefail
cd "$(dirname "$0")/.."
tier=${1:?usage: run.sh default | slow | long | only PATTERN}
work=$(mktemp -d)
trap 'cat "$work/times"; rm -rf "$work"' EXIT
printf '\n%-36s %7s\n' STEP SECONDS >"$work/times"

# Runs a command, and records its time and result under a label.
timed() {
	local began=$SECONDS result=ok
	"${@:2}" || result=FAILED
	printf '%-36s %7d  %s\n' "$1" $((SECONDS - began)) $result >>"$work/times"
	[ $result = ok ]
}

# Builds test programs, and links each into the working folder under the name of its target.
build() {
	"$@" --no-run --message-format json-render-diagnostics |
		sed -n 's|.*"executable":"\([^"]*/\([a-z_]*\)-[0-9a-f]\{16\}\)".*|\2 \1|p' |
		while read -r name path; do ln -s "$path" "$work/$name"; done
}

list() { "$work/$1" --list --format terse | sed -n "s/\(.*\): test$/$2\1/p"; }
patterns() { sed -E '/^(#|$)/d; s/^/^/' "$@"; }
matching() { grep "$@" || [ $? = 1 ]; }

# Runs those tests of one suite that a file lists. A failure does not stop the other suites.
run_suite() {
	local suite=$1 file=$2 threads=$3 program=suites names
	mapfile -t names < <(matching "^$suite::" "$work/$file")
	[ ${#names[@]} -gt 0 ] || return 0
	case $suite in
	unit) program=tidewater names=("${names[@]#unit::}") ;;
	bench) program=bench names=("${names[@]#bench::}") ;;
	esac
	# shellcheck disable=SC2086
	timed "$suite: ${#names[@]} $file" "${@:4}" "$work/$program" --test-threads "$threads" ${TEST_FLAGS:-} --exact "${names[@]}" || true
}

# shellcheck disable=SC2086
{
	timed "building the programs" cargo build $DEV --bins
	timed "building the suites" build cargo test -p tidewater-tests -p bench --lib --test suites
	timed "building the unit tests" build $UNIT_TESTS
}

{ list tidewater unit:: && list bench bench:: && list suites ""; } >"$work/all"
for file in tests/{slow,alone,long}.txt; do
	patterns "$file" | while read -r pattern; do
		grep -q "$pattern" "$work/all" || { echo "$file lists ${pattern#^}, which is no test" >&2; exit 1; }
	done
done
case $tier in
default) matching -v -f <(patterns tests/{slow,alone,long}.txt) ;;
slow) matching -f <(patterns tests/{slow,alone}.txt) ;;
long) matching -f <(patterns tests/long.txt) ;;
only) matching -E -e "${2:?give a pattern, such as ARGS=redis::strings}" ;;
esac <"$work/all" >"$work/chosen"
[ -s "$work/chosen" ] || { echo "no test matches '${2:-$tier}'" >&2; exit 1; }
matching -f <(patterns tests/alone.txt) "$work/chosen" >"$work/alone"
matching -v -f <(patterns tests/alone.txt) "$work/chosen" >"$work/tests"

# These tests only compute, so they run beside the others, on the CPU time that those leave while they wait.
pure='^(architecture|properties|sim|unit::(data|ring|wire|node|sim))::'
matching -E "$pure" "$work/tests" >"$work/beside"
sed -i -E "/$pure/d" "$work/tests"
# Without other tests, they run in the foreground, which shows each result at once.
[ -s "$work/tests" ] || [ -s "$work/alone" ] || { mv "$work/beside" "$work/tests" && : >"$work/beside"; }
when_idle=(chrt --idle 0)
"${when_idle[@]}" true 2>/dev/null || when_idle=(nice -n 19)
suites=$(cut -d : -f 1 "$work/chosen" | uniq)

# A background job ignores Ctrl-C unless it restores the signal.
(
	trap - INT
	for suite in $suites; do run_suite "$suite" beside "$(nproc)" "${when_idle[@]}"; done
) >"$work/beside.log" 2>&1 &
beside=$!
for suite in $suites; do
	# With more tests than cores, a development build's lane can wait for the CPU until its peers take it for failed.
	run_suite "$suite" tests "$(nproc)"
	run_suite "$suite" alone 1
done
wait $beside
cat "$work/beside.log"
# shellcheck disable=SC2086
[ "$tier" != slow ] || timed "examples in the documentation" cargo test $DEV --doc
! grep -q FAILED "$work/times"
