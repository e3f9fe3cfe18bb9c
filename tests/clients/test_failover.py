"""Java and Go applications work again after their node is killed or cut off from its peers.

A client has the settings that the manual gives for its library, and otherwise the defaults. The manual promises 5 s. A busy
machine can take longer, so the tests allow more, and the summary of the run shows each time.
"""

import itertools
import time
import uuid
from collections.abc import Callable

import manual
import pytest
import redis
from browser import Browser
from drivers import Client, Driver, RequestError, seeds
from servers import HOST, Cluster

RECOVERY_SECONDS_MAX = 20
# A request that takes longer counts as part of the outage.
SLOW_SECONDS = 1
# A client has recovered once it has worked for this long, and for this many requests, each with keys in other slots.
STEADY_SECONDS, STEADY_REQUESTS = 6, 30

Request = Callable[[str], None]


def spring(client: Client) -> Request:
    """A new visitor logs in and uses the cache, a visitor from before the fault is still logged in, and the site is healthy."""
    port = client("port")
    regular = Browser(port)
    regular.log_in()

    def request(key: str) -> None:
        visitor = Browser(port)
        assert visitor.log_in() == "ada 1"
        uuid.UUID(visitor.load(f"/pages/{key}"))
        visitor.load("/clear")
        assert regular.load("/").startswith("ada ")
        assert visitor.redis_health()["status"] == "UP"

    return request


def redisson(client: Client) -> Request:
    def request(key: str) -> None:
        assert client("request", key) == [key, key]

    return request


def go_redis(client: Client) -> Request:
    def request(key: str) -> None:
        assert client("request", key) == {"value": key}

    return request


APPLICATIONS = {"Lettuce": spring, "Jedis": spring, "Redisson": redisson, "go-redis": go_redis}


def outage(request: Request) -> tuple[float, int]:
    """Returns the seconds until the end of the last request that failed or was slow, and the number of failures."""
    began = recovered = time.monotonic()
    streak = failures = 0
    while streak < STEADY_REQUESTS or time.monotonic() < recovered + STEADY_SECONDS:
        sent, problem = time.monotonic(), None
        try:
            request(uuid.uuid4().hex)
        except RequestError as error:
            failures, problem = failures + 1, str(error)
        now, streak = time.monotonic(), streak + 1
        if problem or now - sent > SLOW_SECONDS:
            recovered, streak = now, 0
            print(f"from {sent - began:.1f} to {now - began:.1f} s: {problem or 'slow'}")
            assert now - began < RECOVERY_SECONDS_MAX, f"the client has not recovered: {problem or 'slow'}"
        time.sleep(0.02)
    return recovered - began, failures


@pytest.mark.parametrize(
    ("mode", "fault", "has_resp_seeds"),
    [*itertools.product(["cluster", "sentinel"], ["kill", "cut"], [False]), ("cluster", "cut", True)],
)
@pytest.mark.parametrize("library", APPLICATIONS)
def test_a_client_works_again(
    library: str,
    mode: str,
    fault: str,
    has_resp_seeds: bool,
    java: Driver,
    go: Driver,
    faulty_cluster: Cluster,
    record_property: Callable[[str, object], None],
) -> None:
    # The fault hits n1, which is the client's first address and its Sentinel master.
    ports = faulty_cluster.ports
    assert redis.Sentinel([(HOST, ports[0])]).discover_master("mymaster") == (HOST, ports[0])
    driver = go if library == "go-redis" else java
    addresses = ports if has_resp_seeds else seeds(mode, ports)
    with driver.client(library, mode, addresses, manual.client_settings(library, mode)) as client:
        request = APPLICATIONS[library](client)
        for _ in range(STEADY_REQUESTS):
            request(uuid.uuid4().hex)
        faulty_cluster.cli("faults", fault, "n1", *(["n2,n3"] if fault == "cut" else []))
        seconds, failures = outage(request)
    seeded = " from RESP ports" if has_resp_seeds else ""
    record_property("failover", f"{library}, {mode}{seeded}, {fault}: {seconds:.1f} s, {failures} failed requests")


@pytest.mark.parametrize("library", ["Lettuce", "Jedis"])
def test_spring_stays_healthy_during_a_cut(library: str, java: Driver, faulty_cluster: Cluster) -> None:
    """The health check asks a random node that has not failed according to a map, which may come from the cut-off node."""
    ports = seeds("cluster", faulty_cluster.ports)
    with java.client(library, "cluster", ports, manual.client_settings(library, "cluster")) as client:
        browser = Browser(client("port"))
        faulty_cluster.cli("faults", "cut", "n1", "n2,n3")
        time.sleep(RECOVERY_SECONDS_MAX / 2)
        # The checks must span many maps, and Lettuce loads only one a second.
        for _ in range(200):
            assert browser.redis_health()["status"] == "UP"
            time.sleep(0.1)
