"""go-redis, as a plain, a cluster and a Sentinel client. `go/actions.go` has the client's side."""

import socket
import time
from collections.abc import Iterator

import pytest
import redis
import servers
from balancer import balancer
from drivers import MODES, Driver, seeds

WAIT_SECONDS = 60


@pytest.fixture(scope="module", params=["false", "true"], ids=["default", "retry_prefixes"])
def ports_without_majority(request) -> Iterator[list[int]]:
    """The ports of nodes that refuse the serial keys `lock:*`, but serve the other keys alone.

    go-redis resends a pipeline after `TRYAGAIN` and `CLUSTERDOWN`, and from version 9.18 on also after `NOREPLICAS`.
    """
    settings = [f"resp.retry_prefixes={request.param}", "consistency.read=one", "consistency.write=one"]
    arguments = ["--allow-faults", *(f"--set={setting}" for setting in settings)]
    with servers.tidewater_cluster(request.config.getoption("--tidewater"), servers.NODES, *arguments) as cluster:
        cluster.cli("policy", "add", "--serial", "--prefix", "lock:")
        # Every node is alone, so it does not matter to which one a cluster client sends the pipeline.
        cluster.cli("faults", "cut", "n1", "n2,n3")
        cluster.cli("faults", "cut", "n2", "n3")
        for port in cluster.ports:
            wait_for_refusal(port)
        yield cluster.ports


def wait_for_refusal(port):
    """Waits until a node knows that it has no majority. Until then, a serial write ends with a timeout."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        with socket.create_connection((servers.HOST, port), WAIT_SECONDS) as connection:
            connection.sendall(b"SET lock:probe 1\r\n")
            reply = connection.makefile("rb").readline()
        if b"NOREPLICAS" in reply:
            return
        assert time.monotonic() < deadline, reply
        time.sleep(0.2)


@pytest.mark.parametrize("mode", MODES)
def test_commands_pipelines_transactions_scripts_and_subscriptions(go, mode, key, ports_with_offset):
    with go.client("go-redis", mode, seeds(mode, ports_with_offset)) as client:
        results = client("use", key)
    assert results == {
        "string": "value",
        "expires": True,
        "missing": True,
        "lock": [True, False],
        "hash": {"name": "tide", "count": "2"},
        "sorted": [{"Score": 1, "Member": "a"}, {"Score": 2.5, "Member": "b"}],
        "popped": "first",
        "committed": True,
        "aborted": True,
        "counter": 111,
        "message": "hello",
    }


@pytest.mark.parametrize("mode", MODES)
def test_each_increment_counts_once_behind_one_address(
    go: Driver, mode: str, key: str, ports_with_offset: list[int]
) -> None:
    """If the nodes named different masters, a Sentinel client would close its connections and repeat their commands."""
    with balancer(ports_with_offset) as (port, used), go.client("go-redis", mode, [port]) as client:
        assert client("count", key) == {"calls": 4000, "failed": 0, "counter": 4000}
    # A cluster client needs the address only for its first slot map.
    assert len(used) > 1 or mode == "cluster"


@pytest.mark.parametrize("mode", ["plain", "cluster"])
def test_a_resent_pipeline_applies_each_later_write_at_most_once(go, mode, key, ports_without_majority):
    # A refusal can take the server's whole timeout, which must not end the wait for it.
    with go.client("go-redis", mode, ports_without_majority[:1], {"ReadTimeout": "30s"}) as client:
        results = client("pipeline", key)
    assert "NOREPLICAS" in results["first"]
    count = jobs = 0
    # The nodes are apart, so each has only the writes that it has run.
    for port in ports_without_majority:
        with redis.Redis(servers.HOST, port) as client:
            count += int(client.get(f"{{{key}}}count") or 0)
            jobs += client.llen(f"{{{key}}}jobs")
    assert results["incremented"] <= count <= 1
    assert results["pushed"] <= jobs <= 1
