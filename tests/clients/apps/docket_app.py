"""A pydocket application."""

import asyncio
import contextlib
from datetime import UTC, datetime, timedelta

import jobs
from docket import Docket, Retry

TWO_ATTEMPTS = Retry(attempts=2)


async def perform(name: str, _retry: Retry = TWO_ATTEMPTS) -> None:
    jobs.perform(name)


async def square(number: int) -> int:
    return number * number


TASKS = [perform, square]


def after(seconds: int | None) -> datetime | None:
    return datetime.now(UTC) + timedelta(seconds=seconds) if seconds else None


async def report(docket: Docket) -> dict[str, object]:
    result = await (await docket.add(square)(9)).get_result(timeout=timedelta(seconds=60))
    for key in "abca":
        await docket.add(square, when=after(1000), key=key)(2)
    await docket.cancel("b")
    future = [execution.key for execution in (await docket.snapshot()).future if len(execution.key) == 1]
    return {"result": result, "after_delete": future, "workers": len(await docket.workers())}


if __name__ == "__main__":
    run, stack = asyncio.new_event_loop().run_until_complete, contextlib.AsyncExitStack()
    docket = run(stack.enter_async_context(Docket(url=jobs.URL)))
    jobs.main(lambda name, delay: run(docket.add(perform, when=after(delay))(name)), lambda: run(report(docket)))
    run(stack.aclose())
