"""Runs job libraries while one owner of their queue is killed and another is cut off, and accounts for every job.

`make test-job-faults` runs this program, and docs/job-queues.md describes the method.
"""

import argparse
import contextlib
import dataclasses
import itertools
import json
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import redis
import servers
from job_audit import Audit, Traffic, audit
from queues import BULLMQ_QUEUES, Application, wait_until
from relay import job_numbers, relay

QUEUES = {"celery": "celery", "sidekiq": "queue:default"}
BULLMQ_PREFIXES = BULLMQ_QUEUES | {"bullmq-prioritized": BULLMQ_QUEUES["bullmq-tagged"]}
QUEUES |= {library: f"{prefix}wait" for library, prefix in BULLMQ_PREFIXES.items()}
MODES = ["default", "serial"]
NODES = 5
CUT_SECONDS = 10
# These limit the workers to 150 jobs a second, so that a fast machine cannot finish the jobs between two faults.
JOB_SECONDS = {"celery": 0.04, "sidekiq": 0.2} | dict.fromkeys(BULLMQ_PREFIXES, 0.02)
# The producer stays up to this many jobs ahead, so that the faults hit pushes, pops and waiting jobs.
BACKLOG = 1500
# The queue must stay empty for this long at the end, because a node may still have a popped job to put back.
QUIET_SECONDS = 10


class Run:
    """One library on one cluster. A worker uses each owner of the queue, and the producer uses another node."""

    def __init__(self, cluster: servers.Cluster, app: Application, jobs: int, stack: contextlib.ExitStack) -> None:
        self.cluster, self.app, self.jobs, self.queue = cluster, app, jobs, QUEUES[app.name]
        self.traffic, self.stopping = Traffic(), threading.Event()
        self.acknowledged: set[int] = set()
        self.refused = self.worker_restarts = 0
        self.failures: list[str] = []
        ports = {f"n{number}": port for number, port in enumerate(cluster.ports, 1)}
        self.relays = {name: stack.enter_context(relay(name, port, self.traffic)) for name, port in ports.items()}
        stack.callback(app.close)
        self.owners = re.findall(r"\bn\d\b", cluster.cli("where", self.queue))[:3]
        other = min(ports.keys() - self.owners)
        self.client = stack.enter_context(redis.from_url(servers.url(ports[other])))
        self.enqueue = app.producer(self.relays[other])
        self.workers: dict[str, subprocess.Popen[str]] = {}
        self.began = self.busy_at = time.monotonic()

    def produce(self) -> None:
        while len(self.acknowledged) < self.jobs and not self.stopping.is_set():
            number = len(self.acknowledged) + self.refused
            if number % 10 == 0 and len(self.acknowledged) - len(self.app.runs()) >= BACKLOG:
                time.sleep(0.05)
            elif self.enqueue(f"job-{number}"):
                self.acknowledged.add(number)
            else:
                self.refused += 1
                time.sleep(0.2)

    def wait(self, condition: Callable[[], object], description: str) -> None:
        """Waits, and meanwhile restarts workers that exit, as a process supervisor does."""

        def supervise() -> object:
            for name, worker in self.workers.items():
                if worker.poll() is not None:
                    self.worker_restarts += 1
                    self.workers[name] = self.app.worker(self.relays[name])
            return condition()

        wait_until(supervise, description, seconds=max(300, self.jobs // 10))

    def wait_for_share(self, share: float) -> None:
        self.wait(lambda: len(self.app.runs()) >= share * self.jobs, f"{share:.0%} of the jobs have run")

    def fault(self, *arguments: str) -> None:
        self.cluster.cli(*arguments)
        self.note(" ".join(arguments))

    def note(self, event: str) -> None:
        done = len(self.app.runs())
        print(f"  {time.monotonic() - self.began:5.1f} s, {len(self.acknowledged)} pushed, {done} run: {event}")
        if done >= self.jobs:
            self.failures.append(f"all jobs had run before this event: {event}")

    def inject_faults(self) -> None:
        """Each fault hits the node that coordinates the queue's pops at that time."""
        killed, isolated, _ = self.owners
        self.wait_for_share(0.15)
        self.fault("faults", "kill", killed)
        self.wait_for_share(0.35)
        others = ",".join(sorted(self.relays.keys() - {killed, isolated}))
        self.fault("faults", "cut", isolated, others, "--for", f"{CUT_SECONDS}s")
        heal_at = time.monotonic() + CUT_SECONDS
        self.wait(lambda: time.monotonic() >= heal_at, "the cut ends")
        self.note("the cut has healed")
        self.wait_for_share(0.7)
        self.fault("dev", "--restart", killed.removeprefix("n"))

    def read(self, *command: str) -> list[bytes]:
        return self.client.execute_command("TW.WITH", "READ", "all", "OWNERS", "yes", "--", *command)

    def is_drained(self) -> bool:
        last = max(pop.ended for pop in self.traffic.pops if pop.job is not None)
        return time.monotonic() - last > QUIET_SECONDS and not self.read("LRANGE", self.queue, "0", "0")

    def stored(self) -> list[bytes]:
        # Celery keeps reserved jobs in `unacked`, and queues them again after its visibility timeout of an hour.
        return self.read("LRANGE", self.queue, "0", "-1") + self.read("HVALS", "unacked")

    def execute(self) -> Audit:
        with ThreadPoolExecutor(1) as pool:
            producer = pool.submit(self.produce)
            try:
                self.wait(lambda: len(self.acknowledged) >= BACKLOG, "the queue has filled")
                self.workers = {name: self.app.worker(self.relays[name]) for name in self.owners}
                self.wait(lambda: len(self.app.active_urls()) == len(self.workers), "every worker has run a job")
                self.inject_faults()
                self.wait(producer.done, "all jobs are pushed")
            finally:
                self.stopping.set()
                producer.result()
        self.wait(self.is_drained, "the queue is empty")
        self.app.close()
        runs = Counter({int(name.removeprefix("job-")): count for name, count in self.app.runs().items()})
        return audit(self.acknowledged, runs, job_numbers(b" ".join(self.stored())), self.traffic)

    def save_evidence(self) -> None:
        evidence = {"began": self.began, "acknowledged": sorted(self.acknowledged), **dataclasses.asdict(self.traffic)}
        (self.app.folder / "traffic.json").write_text(json.dumps(evidence))
        for log in self.cluster.logs():
            shutil.copy(log, self.app.folder / f"{log.parent.name}-{log.name}")


class BullMQRun(Run):
    """BullMQ keeps a job in the store until it has run, so no pop or worker excuses a missing one."""

    def key(self, name: str) -> str:
        return BULLMQ_PREFIXES[self.app.name] + name

    def is_drained(self) -> bool:
        """The workers take up to 90 s to move an abandoned job from `active` back to `wait` or `prioritized`."""
        if self.read("EXISTS", *map(self.key, ("wait", "prioritized", "active"))):
            self.busy_at = time.monotonic()
        return time.monotonic() - self.busy_at > QUIET_SECONDS

    def stored(self) -> list[bytes]:
        """BullMQ reports a job as failed if it was abandoned twice."""
        failed = self.read("ZRANGE", self.key("failed"), "0", "-1")
        return [self.read("HMGET", self.key(job.decode()), "name")[0] or b"" for job in failed]


def print_audit(run: Run, result: Audit) -> None:
    print(f"  acknowledged: {len(run.acknowledged)}; failed pushes: {run.refused}")
    print(f"  worker restarts: {run.worker_restarts}")
    print(f"  unanswered pops: {sum(pop.is_unanswered for pop in run.traffic.pops)}")
    for label, jobs in {
        "ran more than once": result.repeated,
        "popped more often than pushed": result.popped_twice,
        "not run, still stored": result.still_stored,
        "lost by a worker that had received it": result.dropped_by_worker,
        "lost with an unanswered pop": result.unanswered,
        "lost by the store": result.lost_by_store,
    }.items():
        print(f"  {label}: {len(jobs)}", *([sorted(jobs)[:20]] if jobs else []))
    for job, pop in result.unanswered.items():
        span = f"{pop.began - run.began:.3f} to {pop.ended - run.began:.3f} s"
        print(f"    job {job} was next during a pop at {pop.node} from {span}: {pop.outcome}")


def check(program: Path, library: str, mode: str, jobs: int, folder: Path) -> list[str]:
    """Runs one library on a new cluster, prints its figures and returns the failures."""
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(servers.tidewater_cluster(program, NODES, "--allow-faults"))
        if mode == "serial":
            cluster.cli("policy", "add", "--serial", "--prefix", BULLMQ_PREFIXES.get(library, QUEUES[library]))
        run_type = BullMQRun if library in BULLMQ_PREFIXES else Run
        run = run_type(cluster, Application(library, folder, JOB_SECONDS[library]), jobs, stack)
        stack.callback(run.save_evidence)
        result = run.execute()
    print_audit(run, result)
    if result.lost_by_store:
        run.failures.append("the store lost jobs")
    if mode == "serial" and result.popped_twice:
        run.failures.append("a serial queue returned a job twice")
    return run.failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tidewater", type=Path, help="the tidewater program")
    parser.add_argument("--out", type=Path, required=True, help="the directory for logs and the recorded traffic")
    parser.add_argument("--library", choices=QUEUES, help="run only this library")
    parser.add_argument("--mode", choices=MODES, help="run only this mode")
    parser.add_argument("--jobs", type=int, default=5000, help="the number of acknowledged jobs in each run")
    options = parser.parse_args()
    if options.jobs < 2 * BACKLOG:
        parser.error(f"--jobs must be at least {2 * BACKLOG}")
    if (options.library, options.mode) == ("bullmq", "serial"):
        parser.error("a serial queue needs a hash tag: use --library bullmq-tagged")
    failures = []
    for library, mode in itertools.product(QUEUES, MODES):
        # A serial script must stay in one slot.
        if (library, mode) == ("bullmq", "serial"):
            continue
        if options.library in (None, library) and options.mode in (None, mode):
            folder = options.out.resolve() / f"{time.strftime('%Y%m%d-%H%M%S')}-{library}-{mode}"
            folder.mkdir(parents=True)
            print(f"{library}, {mode} ({folder})")
            found = check(options.tidewater, library, mode, options.jobs, folder)
            failures += [f"FAILED {library}, {mode}: {failure}" for failure in found]
    print(*failures or ["passed"], sep="\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
