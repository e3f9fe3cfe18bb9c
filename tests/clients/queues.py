"""Runs the job queue applications in `apps` and `js` as processes.

Each application connects to `REDIS_URL`. A job takes `JOB_SECONDS`, and appends its name and that URL to `JOB_LOG`.
The job `flaky` then fails once, and the job `delayed` is scheduled a second ahead. The subcommand `produce` enqueues a
job for each line of its input, and prints `ok` or `failed`. The subcommand `report` uses further features of the
library, and prints their results as JSON. Celery and Sidekiq use the addresses in `SENTINELS` if there are any.
"""

import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import servers

APPS = Path(__file__).resolve().parent / "apps"
WAIT_SECONDS = 120


@dataclass(frozen=True)
class Library:
    client: list[str]
    # `{number}` stands for the number of the worker, and `{url}` for its server.
    worker: list[str]


def python_library(name: str, worker: str) -> Library:
    return Library([sys.executable, "-m", f"{name}_app"], [sys.executable, "-m", *worker.split()])


def bullmq(*options: str) -> Library:
    client = ["node", str(APPS.parent / "js" / "bullmq_app.js"), *options]
    return Library(client, [*client, "work"])


# The start of the keys of BullMQ's queue, with the default prefix and with a hash tag.
BULLMQ_QUEUES = {"bullmq": "bull:jobs:", "bullmq-tagged": "{bull}:jobs:"}
SIDEKIQ, LARAVEL = str(APPS / "sidekiq_app.rb"), str(APPS / "laravel_app.php")
# Celery and dramatiq would start one process for each core.
LIBRARIES = {
    "celery": python_library("celery", "celery --app celery_app worker --concurrency 2 --hostname w{number}@test"),
    "dramatiq": python_library("dramatiq", "dramatiq dramatiq_app --processes 1"),
    "huey": python_library("huey", "huey.bin.huey_consumer huey_app.huey"),
    "arq": python_library("arq", "arq arq_app.Worker"),
    "rq": python_library("rq", "rq.cli worker --url {url} --with-scheduler"),
    "docket": python_library("docket", "docket worker --url {url} --tasks docket_app:TASKS"),
    "bullmq": bullmq(),
    "bullmq-tagged": bullmq("--prefix", "{bull}"),
    "bullmq-prioritized": bullmq("--prefix", "{bull}", "--prioritized"),
    "sidekiq": Library(["ruby", SIDEKIQ], ["sidekiq", "--require", SIDEKIQ]),
    "laravel": Library(["php", LARAVEL], ["php", LARAVEL, "work"]),
}


def wait_until(condition: Callable[[], object], description: str, seconds: int = WAIT_SECONDS) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {seconds} s until {description}")
        time.sleep(0.05)


def stop(process: subprocess.Popen[str]) -> None:
    """Lets a process shut down cleanly, and then kills the rest of its process group."""
    if process.poll() is None:
        process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(servers.STOP_SECONDS)
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


class Application:
    """The processes of one library. They write their logs into `folder`."""

    def __init__(self, name: str, folder: Path, job_seconds: float = 0) -> None:
        self.name, self.library, self.folder, self.job_seconds = name, LIBRARIES[name], folder, job_seconds
        self.job_log = folder / "jobs.txt"
        self.job_log.write_text("")
        self.processes: list[subprocess.Popen[str]] = []
        self.sentinel_ports: list[int] = []

    def close(self) -> None:
        for process in self.processes:
            stop(process)

    def start(self, command: list[str], port: int, is_client: bool) -> subprocess.Popen[str]:
        environment = {
            # Other variables, such as CELERY_BROKER_URL, could point the library at another server.
            "PATH": os.environ["PATH"],
            "REDIS_URL": servers.url(port),
            "SENTINELS": " ".join(f"{servers.HOST}:{sentinel}" for sentinel in self.sentinel_ports),
            "JOB_LOG": str(self.job_log),
            "JOB_SECONDS": str(self.job_seconds),
            # arq needs an older redis-py, so it is installed in a directory of its own.
            "PYTHONPATH": f"{APPS}:{sys.prefix}/arq" if self.name == "arq" else str(APPS),
            "PYTHONDONTWRITEBYTECODE": "1",
        }
        with (self.folder / f"{'client' if is_client else 'worker'}-{len(self.processes)}.log").open("w") as log:
            process = subprocess.Popen(
                command,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.PIPE if is_client else subprocess.DEVNULL,
                stdout=subprocess.PIPE if is_client else log,
                stderr=log,
                text=True,
                start_new_session=True,
            )
        self.processes.append(process)
        return process

    def worker(self, port: int, *options: str) -> subprocess.Popen[str]:
        number, url = str(len(self.processes)), servers.url(port)
        command = [word.replace("{number}", number).replace("{url}", url) for word in self.library.worker]
        return self.start([*command, *options], port, is_client=False)

    def producer(self, port: int) -> Callable[[str], bool]:
        """Returns a function that enqueues a job, and returns whether the library reported success."""
        process = self.start([*self.library.client, "produce"], port, is_client=True)

        def enqueue(name: str) -> bool:
            print(name, file=process.stdin, flush=True)
            ready, _, _ = select.select([process.stdout], [], [], WAIT_SECONDS)
            if not ready or not (reply := process.stdout.readline()):
                raise RuntimeError(f"the producer did not answer for the job {name}")
            return reply == "ok\n"

        return enqueue

    def report(self, port: int) -> str:
        return self.start([*self.library.client, "report"], port, is_client=True).communicate(timeout=WAIT_SECONDS)[0]

    def runs(self) -> Counter[str]:
        """Returns how often each job has run."""
        return Counter(self.job_log.read_text().split()[::2])

    def active_urls(self) -> set[str]:
        """Returns the URLs of the workers that have run a job."""
        return set(self.job_log.read_text().split()[1::2])

    def logs(self) -> Iterator[str]:
        for log in sorted(self.folder.glob("*.log")):
            yield f"{log.name}:\n{log.read_text()[-3000:]}"
