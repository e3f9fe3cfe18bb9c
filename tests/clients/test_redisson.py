"""Redisson's locks, maps, queues and key listing. `java/apps/RedissonApplication.java` has the client's side."""

from collections.abc import Iterator

import pytest
import redis
from drivers import MODES, Client, Driver, RequestError, seeds
from queues import wait_until
from servers import HOST, Cluster

LOCKS = {
    "lock": [True, False, True],
    "fair": [True, False, True],
    "write": [True, False, True],
    "semaphore": [True, True, False],
}


@pytest.fixture(scope="module", params=MODES)
def redisson(request: pytest.FixtureRequest, java: Driver, ports_with_offset: list[int]) -> Iterator[Client]:
    with java.client("Redisson", request.param, seeds(request.param, ports_with_offset)) as client:
        yield client


def test_a_lock_has_one_holder_and_passes_to_a_waiter(redisson: Client, key: str) -> None:
    assert redisson("locks", key) == LOCKS


def test_maps_and_a_transaction(redisson: Client, key: str) -> None:
    assert redisson("maps", key) == {
        "map": {"kept": "first", "replaced": "second", "committed": "first"},
        "cache": {"entry": "cached"},
        "expires": True,
    }


def test_queues(redisson: Client, key: str) -> None:
    assert redisson("queues", key) == {"polled": "first", "rest": ["second", "third"], "awaited": "job"}


@pytest.mark.parametrize("mode", MODES)
def test_each_key_is_listed_and_counted_once(java: Driver, faulty_cluster: Cluster, mode: str, key: str) -> None:
    keys = [f"{key}:{number:02}" for number in range(60)]
    with redis.Redis(HOST, faulty_cluster.ports[0]) as plain:
        plain.mset(dict.fromkeys(keys, "value"))
    with java.client("Redisson", mode, seeds(mode, faulty_cluster.ports)) as redisson:
        found = redisson("keys", key)
    assert (sorted(found["listed"]), found["count"]) == (keys, len(keys))


def reaches_every_master(redisson: Client) -> bool:
    try:
        redisson("keys")
    except RequestError:
        return False
    return True


@pytest.mark.parametrize("mode", MODES)
def test_locks_work_with_a_member_down(java: Driver, faulty_cluster: Cluster, mode: str, key: str) -> None:
    """If a server reports replicas, Redisson awaits them with `WAIT`, and can fail a lock because one is down."""
    ports = seeds(mode, faulty_cluster.ports)
    with java.client("Redisson", mode, ports) as earlier:
        assert earlier("locks", key) == LOCKS
        faulty_cluster.cli("faults", "kill", "n3")
        with redis.Redis(HOST, faulty_cluster.ports[0], protocol=2) as n1:
            wait_until(lambda: any(peer["is_sdown"] for peer in n1.sentinel_sentinels("mymaster")), "n3 is down")
        wait_until(lambda: reaches_every_master(earlier), "the client has noticed")
        with java.client("Redisson", mode, ports) as later:
            for number in range(5):
                assert earlier("locks", f"{key}:earlier:{number}") == LOCKS
                assert later("locks", f"{key}:later:{number}") == LOCKS
