"""An RQ application."""

from datetime import timedelta

import jobs
from redis import Redis
from rq import Queue, Retry, Worker

queue = Queue(connection=Redis.from_url(jobs.URL))


def enqueue(name: str, delay: int | None) -> None:
    if delay:
        queue.enqueue_in(timedelta(seconds=delay), jobs.perform, name)
    else:
        queue.enqueue(jobs.perform, name, retry=Retry(max=1))


def report() -> dict[str, object]:
    first = queue.enqueue(pow, 3, 2)
    second = queue.enqueue(pow, 9, 2, depends_on=first)
    chain = [job.latest_result(timeout=60).return_value for job in (first, second)]
    return {"chain": chain, "results": len(second.results()), "workers": Worker.count(queue=queue)}


if __name__ == "__main__":
    jobs.main(enqueue, report)
