"""The job and the producer loop that the Python applications share. `queues.py` describes their protocol."""

import json
import os
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path

URL = os.environ["REDIS_URL"]
SENTINELS = os.environ.get("SENTINELS", "").split()


def perform(name: str) -> None:
    time.sleep(float(os.environ["JOB_SECONDS"]))
    log = Path(os.environ["JOB_LOG"])
    with log.open("a") as output:
        output.write(f"{name} {URL}\n")
    if name == "flaky" and log.read_text().count("flaky") == 1:
        raise RuntimeError("the first attempt fails")


def main(enqueue: Callable[[str, int | None], object], report: Callable[[], object]) -> None:
    """Runs the subcommand. `enqueue` takes a job's name and its delay in seconds."""
    if sys.argv[1] == "report":
        print(json.dumps(report()))
        return
    for name in map(str.strip, sys.stdin):
        try:
            enqueue(name, 1 if name == "delayed" else None)
        except Exception:
            traceback.print_exc()
            print("failed", flush=True)
        else:
            print("ok", flush=True)
