"""redis-py with its default settings, as a plain client and as a cluster client."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from servers import HOST


@pytest.fixture(params=[redis.Redis, redis.RedisCluster], ids=["plain", "cluster"])
def client(request, ports):
    with request.param(host=HOST, port=ports[0]) as client:
        yield client


def next_message(subscription):
    deadline = time.monotonic() + 30
    while (message := subscription.get_message(timeout=1)) is None:
        assert time.monotonic() < deadline, "no message arrived"
    return message["type"], message["channel"], message["data"]


def test_data_types(client, key):
    assert client.set(f"{key}:string", "hello", ex=100)
    assert client.setrange(f"{key}:string", 1, "ipp") == 5
    assert client.get(f"{key}:string") == b"hippo"
    assert 0 < client.ttl(f"{key}:string") <= 100
    assert client.hset(f"{key}:hash", mapping={"a": 1, "b": 2}) == 2
    assert client.hgetall(f"{key}:hash") == {b"a": b"1", b"b": b"2"}
    assert client.sadd(f"{key}:set", "x", "y") == 2
    assert client.smembers(f"{key}:set") == {b"x", b"y"}
    assert client.pfadd(f"{key}:visitors", "ada", "bob", "ada") == 1
    assert client.pfcount(f"{key}:visitors") == 2


def test_leaderboard(client, key):
    assert client.zadd(key, {"ada": 3, "bob": 1, "cy": 2}) == 3
    assert client.zincrby(key, 2.5, "bob") == 3.5
    assert [tuple(pair) for pair in client.zrevrange(key, 0, 1, withscores=True)] == [(b"bob", 3.5), (b"ada", 3.0)]
    assert client.zrank(key, "cy") == 0


def test_default_pipeline(client, key):
    pipeline = client.pipeline()
    pipeline.incr(key).expire(key, 100).set(f"{key}:other", "x").get(key)
    assert pipeline.execute() == [1, True, True, b"1"]


def test_lock_is_exclusive_and_can_be_released(client, key):
    lock = client.lock(key, timeout=100)
    assert lock.acquire(blocking=False)
    assert not client.lock(key).acquire(blocking=False)
    assert lock.extend(50) and lock.reacquire()
    lock.release()
    assert not lock.locked()


def test_lock_protects_a_counter_across_nodes(ports, key):
    def count(port):
        with redis.Redis(host=HOST, port=port) as client:
            for _ in range(10):
                with client.lock(f"{key}:lock", timeout=60, blocking_timeout=60):
                    client.set(key, int(client.get(key) or 0) + 1)

    with ThreadPoolExecutor(len(ports)) as pool:
        list(pool.map(count, ports))
    assert redis.Redis(host=HOST, port=ports[0]).get(key) == b"30"


def test_registered_script(client, key):
    add = client.register_script("return redis.call('INCRBY', KEYS[1], ARGV[1])")
    assert [add(keys=[key], args=[amount]) for amount in (2, 3)] == [2, 5]


def test_messages_from_every_node_reach_a_subscriber(client, ports, key):
    with client.pubsub() as subscription:
        subscription.psubscribe(f"{key}:*")
        assert next_message(subscription)[0] == "psubscribe"
        for port in ports:
            redis.Redis(host=HOST, port=port).publish(f"{key}:news", port)
            assert next_message(subscription) == ("pmessage", f"{key}:news".encode(), str(port).encode())


def test_scan_returns_each_key_once(client, key):
    names = sorted(f"{key}:{number}".encode() for number in range(50))
    for name in names:
        client.set(name, 1)
    assert sorted(client.scan_iter(match=f"{key}:*", count=1)) == names


def test_databases(ports, key):
    first, second = (redis.Redis(host=HOST, port=port, db=db) for port, db in zip(ports, (3, 4), strict=False))
    first.set(key, "three")
    second.set(key, "four", ex=1000)
    assert first.pipeline().keys().dbsize().execute() == [[key.encode()], 1]
    counts = first.info("keyspace")
    assert (counts["db3"]["keys"], counts["db3"]["expires"], counts["db4"]["expires"]) == (1, 0, 1)
    assert first.flushdb()
    assert (first.get(key), second.get(key)) == (None, b"four")


def test_wait_and_client_info(ports, key):
    client = redis.Redis(host=HOST, port=ports[1], db=5)
    for number in range(20):
        client.set(f"{key}:{number}", number)
        assert client.wait(2, 30_000) == 2
    info = client.client_info()
    assert info["db"] == 5 and info["tot-mem"] > 0


def test_cluster_port_counts_each_key_once(ports_with_offset, key):
    plain = redis.Redis(host=HOST, port=ports_with_offset[0], db=0)
    plain.flushall()
    names = sorted(f"{key}:{number}".encode() for number in range(60))
    plain.mset(dict.fromkeys(names, 1))
    with redis.RedisCluster(host=HOST, port=ports_with_offset[0]) as cluster:
        assert len(cluster.get_primaries()) == 3
        assert cluster.dbsize(target_nodes=cluster.PRIMARIES) == plain.dbsize() == 60
        assert sorted(cluster.keys(target_nodes=cluster.PRIMARIES)) == sorted(cluster.scan_iter()) == names
