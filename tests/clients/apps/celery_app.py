"""A Celery application with Redis as its broker and result backend."""

import jobs
from celery import Celery, chord

URL = ";".join(f"sentinel://{address}" for address in jobs.SENTINELS) or jobs.URL
app = Celery("celery_app", broker=URL, backend=URL)
if jobs.SENTINELS:
    app.conf.broker_transport_options = {"master_name": "mymaster"}
    app.conf.result_backend_transport_options = {"master_name": "mymaster"}


@app.task(autoretry_for=[RuntimeError], default_retry_delay=1, ignore_result=True)
def perform(name: str) -> None:
    jobs.perform(name)


@app.task
def square(number: int) -> int:
    return number * number


@app.task
def total(numbers: list[int]) -> int:
    return sum(numbers)


def report() -> dict[str, object]:
    return {
        "chain": (square.s(3) | square.s())().get(timeout=60),
        "chord": chord(square.s(number) for number in range(10))(total.s()).get(timeout=60),
        "workers": len(app.control.ping(timeout=30, limit=2)),
    }


if __name__ == "__main__":
    jobs.main(lambda name, delay: perform.apply_async([name], countdown=delay), report)
