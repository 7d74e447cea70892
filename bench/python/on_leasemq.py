"""leasemq with the threads of Dramatiq's default."""

from record import QUEUE, record

import leasemq

app = leasemq.App()


@app.handler(QUEUE, group=QUEUE, concurrency=8)
def job(message: leasemq.Job) -> None:
    record(message.json())


def send(queue: str, sent_at: float) -> None:
    app.send(queue, sent_at)


def fill(queue: str, count: int) -> None:
    app.send_batch(queue, [0.0] * count)


def worker_arguments(queue: str, processes: int) -> list[str]:
    return ["leasemq", "on_leasemq:app", "--workers", str(processes)]
