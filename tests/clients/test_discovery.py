"""Sentinel clients move to a live node when theirs is killed, and cluster clients learn of a slot's master."""

import contextlib
import select
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis
import servers
from queues import WAIT_SECONDS, Application, wait_until
from servers import HOST, Cluster

SERVICE = "mymaster"


def all_name_n1(ports: list[int]) -> bool:
    """n1 ranks first for a client on 127.0.0.1."""
    return all(redis.Sentinel([(HOST, port)]).discover_master(SERVICE) == (HOST, ports[0]) for port in ports)


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    with servers.tidewater_cluster(request.config.getoption("--tidewater"), 3, "--allow-faults") as cluster:
        cluster.cli("status", "--wait", "in-sync", "--timeout", "60s")
        wait_until(lambda: all_name_n1(cluster.ports), "every node names n1")
        yield cluster


def kill_n1(cluster: Cluster) -> None:
    cluster.cli("faults", "kill", "n1")
    with redis.Redis(host=HOST, port=cluster.ports[1], protocol=2) as n2:
        wait_until(lambda: any(peer["is_sdown"] for peer in n2.sentinel_sentinels(SERVICE)), "n1 is down")


@pytest.mark.parametrize("protocol", [2, 3])
def test_redis_py_survives_a_kill(cluster: Cluster, protocol: int) -> None:
    addresses = [(HOST, port) for port in cluster.ports]
    options = {"protocol": protocol, "socket_timeout": 30}
    sentinel = redis.Sentinel(addresses, min_other_sentinels=2, sentinel_kwargs=options, **options)
    master = sentinel.master_for(SERVICE)
    assert master.incr("visits") == 1
    assert master.role()[0] == b"master"
    assert sorted(sentinel.discover_slaves(SERVICE)) == addresses[1:]
    assert sentinel.slave_for(SERVICE).get("visits") == b"1"
    kill_n1(cluster)
    with contextlib.suppress(redis.ConnectionError):
        master.ping()
    assert master.incr("visits") == 2
    assert sentinel.discover_master(SERVICE) in addresses[1:]


def test_ioredis_learns_the_other_sentinels_and_survives_a_kill(cluster: Cluster) -> None:
    command = ["node", str(Path(__file__).parent / "js" / "sentinel.js"), str(cluster.ports[0])]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as client:

        def visit() -> list[int]:
            print("visits", file=client.stdin, flush=True)
            assert select.select([client.stdout], [], [], WAIT_SECONDS)[0], "ioredis did not answer"
            return [int(word) for word in client.stdout.readline().split()]

        try:
            assert visit() == [1, cluster.ports[0]]
            kill_n1(cluster)
            assert visit() in [[2, port] for port in cluster.ports[1:]]
        finally:
            client.kill()


@pytest.mark.parametrize("library", ["celery", "sidekiq"])
def test_a_job_queue_survives_a_kill(cluster: Cluster, library: str, tmp_path: Path) -> None:
    app = Application(library, tmp_path)
    app.sentinel_ports = cluster.ports
    try:
        app.worker(cluster.ports[0])
        enqueue = app.producer(cluster.ports[0])
        assert enqueue("before")
        wait_until(lambda: app.runs()["before"], "the first job has run")
        kill_n1(cluster)
        wait_until(lambda: enqueue("after"), "the producer has moved")
        wait_until(lambda: app.runs()["after"], "the worker has moved")
    finally:
        app.close()
        print(*app.logs(), sep="\n")


def test_only_the_cluster_port_redirects_to_the_master(ports_with_offset: list[int], key: str) -> None:
    served, named = [], []
    for port in ports_with_offset:
        assert redis.Redis(host=HOST, port=port).get(key) is None
        cluster_port = port + servers.CLUSTER_PORT_OFFSET
        try:
            redis.Redis(host=HOST, port=cluster_port).get(key)
            served.append(cluster_port)
        except redis.ResponseError as moved:
            named.append(int(str(moved).rsplit(":", 1)[1]))
    assert len(served) == 1 and named == served * 2
