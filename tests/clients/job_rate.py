"""Measures the rate and the server CPU of the same Celery and BullMQ jobs on Tidewater and on Redis.

`make bench-jobs` runs this program, and docs/design/benchmark.md describes the method.
"""

import argparse
import contextlib
import functools
import math
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import redis
import servers
from queues import BULLMQ_QUEUES, Application, wait_until

QUEUE = "celery"
WORKERS = 3
WARM_UP_SECONDS = 3
# The servers defer some work, such as the replication to the last owner.
SETTLE_SECONDS = 1


@dataclass(frozen=True)
class Result:
    jobs_per_second: float
    server_cpu_ms_per_job: float
    shutdown_seconds: float


def cpu_seconds(process_ids: set[int]) -> float:
    """Returns the sum of the user and system time of the processes."""
    fields = [Path(f"/proc/{number}/stat").read_text().rpartition(")")[2].split() for number in process_ids]
    return sum(int(stat[11]) + int(stat[12]) for stat in fields) / os.sysconf("SC_CLK_TCK")


def process_id(port: int) -> int:
    with redis.from_url(servers.url(port)) as client:
        return int(client.info("server")["process_id"])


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


def measure_celery(ports: list[int], messages: list[bytes], seconds: float) -> Result:
    with contextlib.ExitStack() as stack:
        client, process_ids = stack.enter_context(redis.from_url(servers.url(ports[0]))), set(map(process_id, ports))
        for first in range(0, len(messages), 100):
            client.lpush(QUEUE, *messages[first : first + 100])
        app, processes = stack.enter_context(workers(ports))
        wait_until(app.runs, "a job has run")
        time.sleep(WARM_UP_SECONDS)
        began, jobs_before, cpu_before = time.monotonic(), app.runs().total(), cpu_seconds(process_ids)
        time.sleep(seconds)
        ended, jobs, cpu = time.monotonic(), app.runs().total() - jobs_before, cpu_seconds(process_ids) - cpu_before
        if not client.llen(QUEUE):
            raise RuntimeError("the workers emptied the queue too early: use more --jobs")
        return Result(jobs / (ended - began), 1000 * cpu / jobs, time_shutdown(processes[0]))


def measure_bullmq(ports: list[int], library: str, jobs: int) -> Result:
    """Adds the jobs one by one, and then runs them. The CPU time covers both phases, and the rate only the second."""
    with tempfile.TemporaryDirectory(prefix="jobs-") as folder:
        with contextlib.closing(Application(library, Path(folder))) as app:
            producers, process_ids = [app.producer(port) for port in ports], set(map(process_id, ports))
            time.sleep(WARM_UP_SECONDS)
            cpu_before = cpu_seconds(process_ids)
            if not all(producers[number * len(ports) // jobs](str(number)) for number in range(jobs)):
                raise RuntimeError("a producer failed")
            processes = [app.worker(ports[number % len(ports)]) for number in range(WORKERS)]
            wait_until(app.runs, "a job has run")
            began, jobs_before = time.monotonic(), len(app.runs())
            wait_until(lambda: len(app.runs()) == jobs, "all jobs have run", seconds=max(120, jobs // 5))
            rate = (jobs - jobs_before) / (time.monotonic() - began)
            time.sleep(SETTLE_SECONDS)
            return Result(rate, 1000 * (cpu_seconds(process_ids) - cpu_before) / jobs, time_shutdown(processes[0]))


def print_medians(name: str, results: list[Result]) -> None:
    rate = statistics.median(result.jobs_per_second for result in results)
    cpu_ms = statistics.median(result.server_cpu_ms_per_job for result in results)
    shutdowns = ", ".join(f"{result.shutdown_seconds:.1f}" for result in results)
    print(f"{name}: {rate:.0f} jobs/s, {cpu_ms:.2f} ms of server CPU per job, warm shutdowns in {shutdowns} s")


def compare(program: Path, library: str, measure: Callable[[list[int]], Result], rounds: int) -> None:
    on_redis, on_tidewater, ratios = [], [], []
    for _ in range(rounds):
        with servers.redis_server() as port:
            on_redis.append(measure([port]))
        with servers.tidewater_dev(program) as ports:
            on_tidewater.append(measure(ports))
        ratios.append(on_tidewater[-1].server_cpu_ms_per_job / on_redis[-1].server_cpu_ms_per_job)
    print(f"{library}: {statistics.median(ratios):.1f} times the server CPU of Redis")
    print_medians("  Redis", on_redis)
    print_medians("  Tidewater", on_tidewater)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidewater", type=Path, help="the tidewater program")
    parser.add_argument("--library", choices=["celery", *BULLMQ_QUEUES], help="run only this library")
    parser.add_argument("--bullmq-jobs", type=int, default=3000, help="the number of jobs in each BullMQ run")
    parser.add_argument("--jobs", type=int, default=40_000, help="the number of jobs in Celery's queue at the start")
    parser.add_argument("--seconds", type=float, default=10, help="the measured time of each Celery run")
    parser.add_argument("--rounds", type=int, default=3, help="the number of runs on each store")
    options = parser.parse_args()
    if options.bullmq_jobs < 500:
        parser.error("--bullmq-jobs must be at least 500, because the kernel counts CPU time in ticks")
    for library in [options.library] if options.library else ["celery", *BULLMQ_QUEUES]:
        if library == "celery":
            measure = functools.partial(measure_celery, messages=produce(options.jobs), seconds=options.seconds)
        else:
            measure = functools.partial(measure_bullmq, library=library, jobs=options.bullmq_jobs)
        compare(options.tidewater, library, measure, options.rounds)


if __name__ == "__main__":
    main()
