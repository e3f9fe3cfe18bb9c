"""go-redis, as a plain and as a cluster client. `go/main.go` has the client's side."""

import json
import socket
import subprocess
import time
from collections.abc import Iterator

import pytest
import redis
import servers

MODES = ["plain", "cluster"]
WAIT_SECONDS = 60


@pytest.fixture
def app(request):
    """Runs a scenario of the Go program and returns its results."""

    def run(scenario, mode, key, port):
        command = [request.config.getoption("--go-redis-app"), scenario, mode, key, f"{servers.HOST}:{port}"]
        return json.loads(subprocess.check_output(command, timeout=120))

    return run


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
def test_commands_pipelines_transactions_scripts_and_subscriptions(app, mode, key, ports):
    assert app("use", mode, key, ports[0]) == {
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
def test_a_resent_pipeline_applies_each_later_write_at_most_once(app, mode, key, ports_without_majority):
    results = app("pipeline", mode, key, ports_without_majority[0])
    assert "NOREPLICAS" in results["first"]
    count = jobs = 0
    # The nodes are apart, so each has only the writes that it has run.
    for port in ports_without_majority:
        with redis.Redis(servers.HOST, port) as client:
            count += int(client.get(f"{{{key}}}count") or 0)
            jobs += client.llen(f"{{{key}}}jobs")
    assert results["incremented"] <= count <= 1
    assert results["pushed"] <= jobs <= 1
