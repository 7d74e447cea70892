"""Celery with its default prefork pool, without results, and with an ack after the job like the others."""

import os

from celery import Celery
from record import record

app = Celery(broker=os.environ["BENCH_REDIS"])
app.conf.update(task_acks_late=True, task_ignore_result=True)
job = app.task(record, name="job")


def send(queue: str, sent_at: float) -> None:
    job.apply_async((sent_at,), queue=queue)


def fill(queue: str, count: int) -> None:
    for _ in range(count):
        send(queue, 0.0)


def worker_arguments(queue: str, processes: int) -> list[str]:
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel", "WARNING"]
    return ["celery", "--app", "on_celery", "worker", "--queues", queue, "--concurrency", str(processes), *quiet]
