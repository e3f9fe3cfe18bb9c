"""Measures how fast the same Celery workers empty a queue on Tidewater and on Redis, and how long a warm shutdown takes.

`make bench-jobs` runs this program, and docs/design/benchmark.md describes the method.
"""

import argparse
import contextlib
import math
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import redis
import servers
from queues import Application, wait_until

QUEUE = "celery"
WORKERS = 3
WARM_UP_SECONDS = 3


@dataclass(frozen=True)
class Result:
    jobs_per_second: float
    server_cpu_ms_per_job: float
    shutdown_seconds: float


def cpu_seconds(process_ids: set[int]) -> float:
    """Returns the sum of the user and system time of the processes."""
    fields = [Path(f"/proc/{number}/stat").read_text().rpartition(")")[2].split() for number in process_ids]
    return sum(int(stat[11]) + int(stat[12]) for stat in fields) / os.sysconf("SC_CLK_TCK")


def produce(count: int) -> list[bytes]:
    """Returns the messages of `count` jobs, as Celery's producer writes them."""
    with servers.redis_server() as port, tempfile.TemporaryDirectory(prefix="jobs-") as folder:
        with contextlib.closing(Application("celery", Path(folder))) as app:
            enqueue = app.producer(port)
            if not all(enqueue(str(number)) for number in range(count)):
                raise RuntimeError("the producer failed")
        with redis.from_url(servers.url(port)) as client:
            return client.lrange(QUEUE, 0, -1)[::-1]


@contextlib.contextmanager
def workers(ports: list[int]) -> Iterator[tuple[Application, list[subprocess.Popen[str]]]]:
    """Starts the workers on the ports in turn."""
    with tempfile.TemporaryDirectory(prefix="jobs-") as folder:
        with contextlib.closing(Application("celery", Path(folder))) as app:
            yield app, [app.worker(ports[number % len(ports)]) for number in range(WORKERS)]


def time_shutdown(worker: subprocess.Popen[str]) -> float:
    """Returns the seconds that a warm shutdown takes, or infinity if the worker outlasts the limit."""
    began = time.monotonic()
    worker.terminate()
    try:
        worker.wait(servers.STOP_SECONDS)
    except subprocess.TimeoutExpired:
        return math.inf
    return time.monotonic() - began


def measure(ports: list[int], messages: list[bytes], seconds: float) -> Result:
    with contextlib.ExitStack() as stack:
        clients = [stack.enter_context(redis.from_url(servers.url(port))) for port in ports]
        process_ids = {int(client.info("server")["process_id"]) for client in clients}
        for first in range(0, len(messages), 100):
            clients[0].lpush(QUEUE, *messages[first : first + 100])
        app, processes = stack.enter_context(workers(ports))
        wait_until(app.runs, "a job has run")
        time.sleep(WARM_UP_SECONDS)
        began, jobs_before, cpu_before = time.monotonic(), app.runs().total(), cpu_seconds(process_ids)
        time.sleep(seconds)
        ended, jobs, cpu = time.monotonic(), app.runs().total() - jobs_before, cpu_seconds(process_ids) - cpu_before
        if not clients[0].llen(QUEUE):
            raise RuntimeError("the workers emptied the queue too early: use more --jobs")
        return Result(jobs / (ended - began), 1000 * cpu / jobs, time_shutdown(processes[0]))


def print_medians(name: str, results: list[Result]) -> None:
    rate = statistics.median(result.jobs_per_second for result in results)
    cpu_ms = statistics.median(result.server_cpu_ms_per_job for result in results)
    shutdowns = ", ".join(f"{result.shutdown_seconds:.1f}" for result in results)
    print(f"{name}: {rate:.0f} jobs/s, {cpu_ms:.2f} ms of server CPU per job, warm shutdowns in {shutdowns} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidewater", type=Path, help="the tidewater program")
    parser.add_argument("--jobs", type=int, default=40_000, help="the number of jobs in the queue at the start")
    parser.add_argument("--seconds", type=float, default=10, help="the measured time of each run")
    parser.add_argument("--rounds", type=int, default=3, help="the number of runs on each store")
    options = parser.parse_args()
    messages, on_redis, on_tidewater = produce(options.jobs), [], []
    for _ in range(options.rounds):
        with servers.redis_server() as port:
            on_redis.append(measure([port], messages, options.seconds))
        with servers.tidewater_dev(options.tidewater) as ports:
            on_tidewater.append(measure(ports, messages, options.seconds))
    print_medians("Redis", on_redis)
    print_medians("Tidewater", on_tidewater)


if __name__ == "__main__":
    main()
