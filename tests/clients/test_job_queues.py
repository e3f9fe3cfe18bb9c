"""Job queues with their own worker programs. The producer and each of two workers use different nodes."""

import contextlib
import json
import time
from collections import Counter

import pytest
import redis
from celery import Celery
from dramatiq import Message
from dramatiq.brokers.redis import RedisBroker
from queues import Application, stop, wait_until
from servers import url

BULLMQ_REPORT = {"flow": 14, "priority": 81, "after_delete": ["a", "c"], "waiting": 0}
REPORTS = {
    "celery": {"chain": 81, "chord": 285, "workers": 2},
    "dramatiq": {"chain": 81, "mutex": [True, False]},
    "huey": {"chain": [9, 81], "waiting": 0},
    "arq": {"unique": [81]},
    "rq": {"chain": [9, 81], "results": 1, "workers": 2},
    "docket": {"result": 81, "after_delete": ["a", "c"], "workers": 2},
    "bullmq": BULLMQ_REPORT,
    "bullmq-tagged": BULLMQ_REPORT,
    "sidekiq": {"workers": 2, "waiting": 0, "after_delete": ["c", "a"]},
    "laravel": {"bulk": 3, "cleared": 3, "waiting": 0},
}


@pytest.fixture
def app(library, tmp_path):
    with contextlib.closing(Application(library, tmp_path)) as app:
        yield app
    print(*app.logs(), sep="\n")


@pytest.mark.parametrize("library", REPORTS)
def test_every_job_runs_once_and_a_failed_job_runs_again(library, app, ports):
    enqueue, expected = app.producer(ports[0]), Counter()

    def add(name):
        assert enqueue(name)
        expected[name] = 2 if name == "flaky" else 1

    def both_workers_have_run_a_job():
        add(f"early-{len(expected)}")
        return app.active_urls() == set(map(url, ports[1:]))

    add("flaky")
    add("delayed")
    workers = [app.worker(port) for port in ports[1:]]
    wait_until(both_workers_have_run_a_job, "both workers have run a job")
    for number in range(100):
        add(f"job-{number}")
    wait_until(lambda: app.runs() >= expected, "all jobs have run")
    assert json.loads(app.report(ports[0])) == REPORTS[library]
    assert [worker.poll() for worker in workers] == [None, None]
    app.close()
    assert app.runs() == expected


@pytest.mark.parametrize("library", ["celery"])
def test_a_celery_worker_returns_its_reserved_jobs_when_it_stops(app, ports):
    client = redis.from_url(url(ports[2]))
    worker = app.worker(ports[1])
    with Celery() as celery, celery.connection_for_write(url(ports[0])) as connection:
        for _ in range(5):
            celery.send_task("celery_app.perform", ["unused"], countdown=1000, connection=connection)
    wait_until(lambda: client.hlen("unacked") == 5, "the worker has reserved the jobs")
    stop(worker)
    assert (client.llen("celery"), client.hlen("unacked")) == (5, 0)
    client.delete("celery")


def test_dramatiq_requeues_the_job_of_a_dead_worker(ports, key):
    dead = RedisBroker(url=url(ports[0]), namespace=key)
    # By default, one call in a thousand looks for workers that have been silent for a minute.
    live = RedisBroker(url=url(ports[1]), namespace=key, maintenance_chance=1_000_000, heartbeat_timeout=1)
    message = dead.enqueue(Message("default", "perform", (), {}, {}))
    assert next(dead.consume("default")).message_id == message.message_id
    time.sleep(0.01)
    assert next(live.consume("default")).message_id == message.message_id
