"""Unchanged applications on a node that is cut off, with policies or a fallback level."""

import contextlib

import pytest
import redis
import servers
from django.core.cache.backends.redis import RedisCache


@pytest.fixture(scope="module")
def cluster(request):
    with servers.tidewater_cluster(request.config.getoption("--tidewater"), 3, "--allow-faults") as cluster:
        cluster.cli("policy", "add", "--prefix", "cache:", "--read", "one", "--write", "one")
        cluster.cli("policy", "add", "--prefix", "lock:", "--serial")
        cluster.cli("policy", "add", "--prefix", "page:", "--fallback", "one")
        yield cluster


@contextlib.contextmanager
def n3_cut_off(cluster):
    cluster.cli("status", "--wait", "in-sync", "--timeout", "60s")
    cluster.cli("faults", "cut", "n3", "n1,n2")
    try:
        yield
    finally:
        cluster.cli("faults", "heal")
        cluster.cli("status", "--wait", "in-sync", "--timeout", "60s")


@pytest.mark.parametrize("prefix", ["cache", "page"])
def test_the_cache_keeps_working_while_the_lock_is_refused(cluster, prefix):
    caches = [RedisCache(servers.url(port), {"KEY_PREFIX": prefix}) for port in cluster.ports]
    locks = [redis.Redis(port=port).lock(f"lock:{prefix}", timeout=60) for port in cluster.ports]
    majority, _, isolated = caches
    majority.set_many({"kept": 1, "deleted": 2, "visits": 0})
    with n3_cut_off(cluster):
        assert isolated.get("kept") == 1
        isolated.set("here", "n3")
        isolated.set_many({"a": 1, "b": 2}, timeout=600)
        assert isolated.get_many(["a", "b", "here", "absent"]) == {"a": 1, "b": 2, "here": "n3"}
        assert isolated.add("added", 1) and not isolated.add("added", 2)
        assert isolated.delete("deleted") and isolated.touch("kept", 600)
        assert [cache.incr("visits") for cache in (isolated, majority)] == [1, 1]
        majority.set("there", "n1")
        with pytest.raises(redis.ResponseError, match="NOREPLICAS|TIMEOUT"):
            locks[2].acquire(blocking=False)
        assert locks[0].acquire(blocking=False)
    merged = {"kept": 1, "visits": 2, "here": "n3", "there": "n1", "a": 1, "b": 2, "added": 1}
    assert [cache.get_many([*merged, "deleted"]) for cache in caches] == [merged] * 3
    assert not locks[2].acquire(blocking=False)


class Session:
    """A web request's session. Its token travels in a cookie, so any pooled connection to any node can continue it."""

    def __init__(self, pool, cookies):
        self.pool, self.cookies = pool, cookies

    def run(self, *command):
        # An error leaves the old token in place.
        token = self.cookies.get("tidewater", "new")
        reply, token = self.pool.execute_command("TW.WITH", "READ", "one", "SESSION", token, "--", *command)
        self.cookies["tidewater"] = token
        return reply


def test_a_cookie_carries_a_session_across_pools(cluster):
    pools = [redis.Redis(port=port, decode_responses=True) for port in cluster.ports]
    cookies = {}
    with n3_cut_off(cluster):
        Session(pools[0], cookies).run("SET", "profile:ada", "edited")
        assert Session(pools[1], cookies).run("GET", "profile:ada") == "edited"
        assert Session(pools[2], {}).run("GET", "profile:ada") is None
        with pytest.raises(redis.ResponseError, match="BEHIND"):
            Session(pools[2], cookies).run("GET", "profile:ada")
    assert Session(pools[2], cookies).run("GET", "profile:ada") == "edited"
