"""leasemq with the threads of Dramatiq's default."""

import asyncio

from record import QUEUE, TIMEOUT_SECONDS

import leasemq

app = leasemq.App()


@app.handler(QUEUE, group=QUEUE, concurrency=8, result=True)
def echo(job: leasemq.Job) -> object:
    return job.json()


def call(queue: str, arguments: list[object]) -> list[object]:
    if len(arguments) == 1:
        return [app.wait(app.send(queue, arguments[0]), timeout=TIMEOUT_SECONDS).json()]
    return asyncio.run(call_batch(queue, arguments))


async def call_batch(queue: str, arguments: list[object]) -> list[object]:
    waits = [app.await_result(sent, timeout=TIMEOUT_SECONDS) for sent in await app.asend_batch(queue, arguments)]
    return [result.json() for result in await asyncio.gather(*waits)]


def worker_arguments(queue: str, processes: int) -> list[str]:
    return ["leasemq", "results_on_leasemq:app", "--workers", str(processes)]
