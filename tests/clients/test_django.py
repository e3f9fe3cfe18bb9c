"""Django's own Redis cache backend and django-redis, with their default settings."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from django.conf import settings
from django.core.cache import caches
from servers import HOST

BACKENDS = {"django": "django.core.cache.backends.redis.RedisCache", "django-redis": "django_redis.cache.RedisCache"}


@pytest.fixture(scope="module", autouse=True)
def configure(ports):
    """Defines one cache for each backend and node. Database 1 is the one in django-redis's instructions."""
    settings.configure(
        CACHES={
            f"{name}-{number}": {"BACKEND": backend, "LOCATION": f"redis://{HOST}:{port}/1"}
            for name, backend in BACKENDS.items()
            for number, port in enumerate(ports)
        }
    )


@pytest.mark.parametrize("backend", BACKENDS)
def test_cache_api(backend, key):
    cache, other = caches[f"{backend}-0"], caches[f"{backend}-1"]
    values = {f"{key}:{number}": {"number": number} for number in range(5)}
    cache.set_many(values, timeout=100)
    assert other.get_many(values) == values
    assert cache.add(key, "first") and not other.add(key, "second")
    assert cache.touch(key, 200) and other.get_or_set(key, "third") == "first"
    cache.delete_many([key])
    assert not other.has_key(key)
    with pytest.raises(ValueError):
        cache.incr(key)
    cache.clear()
    assert other.get_many(values) == {}


@pytest.mark.parametrize("backend", BACKENDS)
def test_four_threads_of_50_increments_through_different_nodes_give_200(backend, ports, key):
    def count(thread):
        cache = caches[f"{backend}-{thread % len(ports)}"]
        return [cache.incr(key) for _ in range(50)]

    caches[f"{backend}-0"].set(key, 0)
    with ThreadPoolExecutor(4) as pool:
        replies = [reply for replies in pool.map(count, range(4)) for reply in replies]
    assert [caches[f"{backend}-{number}"].get(key) for number in range(len(ports))] == [200] * len(ports)
    if backend == "django-redis":
        # It increments with a script, and scripts on one key run one at a time.
        assert sorted(replies) == list(range(1, 201))


def test_django_redis_extensions(key):
    cache = caches["django-redis-2"]
    cache.set_many({f"{key}:a": 1, f"{key}:b": 2}, timeout=100)
    assert 0 < cache.ttl(f"{key}:a") <= 100
    assert sorted(cache.iter_keys(f"{key}:*")) == [f"{key}:a", f"{key}:b"]
    with cache.lock(f"{key}-lock", timeout=60):
        assert cache.incr_version(f"{key}:a") == 2
    assert cache.get(f"{key}:a", version=2) == 1
    assert cache.delete_pattern(f"{key}:*") == 1
