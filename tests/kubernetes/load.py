"""A checked load from redis-py's cluster client, with the client's default retries."""

import threading
import time
from collections.abc import Callable
from typing import ClassVar

from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException, RedisError

COUNTERS = 16
PAUSE_SECONDS = 0.05


class Load:
    """Writes, deletes and increments keys in a thread, and remembers what the cluster has acknowledged."""

    started: ClassVar[list["Load"]] = []

    def __init__(self, connect: Callable[[], RedisCluster]) -> None:
        self.connect = connect
        # `None` stands for a deleted key.
        self.expected: dict[str, int | None] = {}
        self.commands = 0
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, args=(connect(),), daemon=True)
        self.thread.start()
        self.started.append(self)

    @classmethod
    def cancel_all(cls) -> None:
        """Ends the loads that a failed scenario has left, so that they do not write to the next cluster."""
        for load in cls.started:
            load.stopping.set()

    def run(self, client: RedisCluster) -> None:
        number = 0
        while not self.stopping.wait(PAUSE_SECONDS):
            number += 1
            try:
                self.step(client, number)
            except (RedisError, RedisClusterException) as error:
                self.errors.append(f"{time.strftime('%T')} {error!r}")

    def step(self, client: RedisCluster, number: int) -> None:
        client.set(f"key:{number}", number)
        self.expected[f"key:{number}"] = number
        counter = f"counter:{number % COUNTERS}"
        client.incr(counter)
        self.expected[counter] = (self.expected.get(counter) or 0) + 1
        self.commands += 2
        if number % 4 == 0:
            client.delete(f"key:{number // 2}")
            self.expected[f"key:{number // 2}"] = None
            self.commands += 1

    def stop(self) -> None:
        assert self.thread.is_alive(), "the load has crashed"
        self.stopping.set()
        self.thread.join()
        assert not self.errors, f"the client saw {len(self.errors)} errors: {self.errors[:10]}"

    def verify(self) -> None:
        """Checks that a new client reads exactly the acknowledged values."""
        client = self.connect()
        found = {key: client.get(key) for key in self.expected}
        wrong = {key: (value, found[key]) for key, value in self.expected.items() if as_number(found[key]) != value}
        assert self.expected and not wrong, f"{len(wrong)} keys differ (expected, found): {list(wrong.items())[:10]}"


def as_number(value: bytes | None) -> int | None:
    return None if value is None else int(value)
