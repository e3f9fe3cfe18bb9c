"""A BullMQ job with a hash tag costs at most three forwards, because each of its scripts stays one bundle.

No client uses the queue's first owner, so every command is forwarded. The count covers a job's addition and its run,
and the start of the clients on a new cluster.
"""

import contextlib
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
import servers
from queues import BULLMQ_QUEUES, Application, wait_until

FORWARDS_PER_JOB_MAX = 3
JOBS = 120
CONCURRENT_JOBS = 12
PREFIX = BULLMQ_QUEUES["bullmq-tagged"]


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[servers.Cluster]:
    """A new cluster with round trips of 30 ms, on which the scripts of concurrent jobs overlap."""
    with servers.tidewater_cluster(request.config.getoption("--tidewater"), 3, "--allow-faults") as cluster:
        cluster.cli("faults", "delay", "n1", "n2,n3", "15ms")
        cluster.cli("faults", "delay", "n2", "n3", "15ms")
        cluster.cli("status", "--wait", "in-sync", "--timeout", "60s")
        yield cluster


def check_budget(cluster: servers.Cluster, library: str, folder: Path) -> None:
    _, *others = re.findall(r"\bn(\d)\b", cluster.cli("where", f"{PREFIX}wait"))[:3]
    ports = [cluster.ports[int(number) - 1] for number in others]
    names, before = [f"job-{number}" for number in range(JOBS)], cluster.total("forwards_total")
    with contextlib.closing(Application(library, folder)) as app:
        assert all(map(app.producer(ports[0]), names))
        for port in ports:
            app.worker(port, "--concurrency", str(CONCURRENT_JOBS // len(ports)))
        wait_until(lambda: len(app.runs()) == JOBS, "all jobs have run")
    per_job = (cluster.total("forwards_total") - before) / JOBS
    print(f"{library}: {per_job:.2f} forwards per job")
    assert app.runs() == Counter(names)
    # A job takes one script to add it and one to finish it, so a lower count has missed some forwards.
    assert 2 <= per_job <= FORWARDS_PER_JOB_MAX, library


def test_a_queue_with_a_hash_tag(cluster: servers.Cluster, tmp_path: Path) -> None:
    check_budget(cluster, "bullmq-tagged", tmp_path)


def test_a_queue_with_a_fallback_policy(cluster: servers.Cluster, tmp_path: Path) -> None:
    cluster.cli("policy", "add", "--prefix", PREFIX, "--fallback", "one")
    check_budget(cluster, "bullmq-tagged", tmp_path)


def test_prioritized_jobs_and_the_plain_jobs_after_them(cluster: servers.Cluster, tmp_path: Path) -> None:
    """A node remembers for a minute that a script has not fitted into a bundle."""
    check_budget(cluster, "bullmq-prioritized", tmp_path)
    check_budget(cluster, "bullmq-tagged", tmp_path)
