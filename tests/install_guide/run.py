"""Installs a cluster as docs/install.md says, and benchmarks it over QUIC and rediss:// while nftables cuts links.

The nodes allow no injected faults, so the benchmark can know of a cut only from their status.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import guide
import machines

TARGETS = {
    "quic": ["--target", "quic://n1.example.net:9001"],
    "rediss": ["--target", "rediss://n1.example.net:7001,n2.example.net:7001", "--quic", "n1.example.net:9001"],
}
# Seconds of load before, during and after a cut.
BEFORE_S, CUT_S, AFTER_S = 3, 10, 12


@dataclass
class Case:
    name: str
    left: list[str]
    right: list[str]
    # The nodes whose clients lose their quorum.
    without_quorum: list[str]

    def mark(self) -> str:
        return f"observed: no contact {','.join(self.left)} | {','.join(self.right)}"


CASES = [Case("link", ["n1"], ["n2"], []), Case("partition", ["n1"], ["n2", "n3"], ["n1"])]


def benchmark(target: list[str], case: Case, work: Path, out: Path) -> str:
    """Runs the benchmark during the case's cut, and returns its summary."""
    command = ["tidewater", "bench", "run", *target, "--tls-dir", "certs/client", "--sides", "node", "--remove-keys"]
    command += ["--keys=300", "--rate=90", "--warm-up=1s", f"--duration={BEFORE_S + CUT_S + AFTER_S}s", f"--out={out}"]
    environment = {**os.environ, "REDISCLI_AUTH": guide.PASSWORD}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=work, env=environment, text=True, **pipes) as process:
        progress = ""
        for line in process.stderr:
            progress += line
            if "measuring" in line:
                time.sleep(BEFORE_S)
                with machines.cut(case.left, case.right):
                    time.sleep(CUT_S)
                break
        summary, rest = process.communicate(timeout=300)
    assert process.returncode == 0, f"{progress}{rest}{summary}"
    return summary


def check(case: Case, summary: str, out: Path) -> None:
    """Asserts that the report marks the cut, and has each side's figures during it."""
    results: dict[str, Any] = json.loads((out / "results.json").read_text())
    assert [fault["text"] for fault in results["faults"]] == [case.mark()], results["faults"]
    [fault] = results["faults"]
    # The mark must not wait until the nodes close the silent link, which takes about 8 s.
    assert BEFORE_S <= fault["from_s"] < BEFORE_S + CUT_S / 2 and BEFORE_S + CUT_S <= fault["to_s"], fault
    for text in (summary, (out / "report.html").read_text()):
        assert case.mark() in text, text

    sides = {row["side"]: row for row in results["sides_by_fault"] if row["side"] and row["fault"] == case.mark()}
    assert sorted(sides) == machines.NAMES, results["sides_by_fault"]
    for name, row in sides.items():
        for requests in (row["reads"], row["writes"]):
            share = requests["answered"] / requests["sent"]
            # The mark outlasts the cut, so a cut-off node answers a few of the requests within it.
            assert share < 0.5 if name in case.without_quorum else share > 0.95, row
    assert results["check"]["keys_read_at_end"] == 300 and results["check"]["lost"] == 0, results["check"]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("programs", type=Path, help="the directory with tidewater and tidewater-bench")
    parser.add_argument("out", type=Path, help="the directory for the reports and the nodes' logs")
    parser.add_argument("--isolated", action="store_true", help=argparse.SUPPRESS)
    arguments = parser.parse_args()
    programs, out = arguments.programs.resolve(), arguments.out.resolve()
    if missing := [name for name in guide.PROGRAMS if not (programs / name).is_file()]:
        parser.error(f"{programs} has no {' and no '.join(missing)}")
    machines.isolate()
    os.umask(0o022)
    out.mkdir(parents=True, exist_ok=True)
    os.environ["PATH"] = f"{programs}:{os.environ['PATH']}:/usr/sbin:/sbin"

    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        work = Path(folder)
        variables = guide.install(machines.create(work), programs, work, out)
        print("installed the cluster")
        for scheme, target in TARGETS.items():
            for case in CASES:
                machines.shell(f"{variables}\ntidewater status --wait in-sync --timeout 1m", work)
                report = out / f"{scheme}-{case.name}"
                check(case, benchmark(target, case, work, report), report)
                print(f"ok: over {scheme}, the report shows '{case.mark()}' with each side's figures")


if __name__ == "__main__":
    main()
