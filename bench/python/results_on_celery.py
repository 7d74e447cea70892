"""Celery with its default prefork pool, its Redis result backend, and an ack after the job like the others."""

import os

from celery import Celery
from record import TIMEOUT_SECONDS, echo

app = Celery(broker=os.environ["BENCH_REDIS"], backend=os.environ["BENCH_REDIS"])
app.conf.update(task_acks_late=True, broker_pool_limit=100)  # with the default of 10, callers wait for a connection
job = app.task(echo, name="echo")


def call(queue: str, arguments: list[object]) -> list[object]:
    pending = [job.apply_async((argument,), queue=queue) for argument in arguments]
    return [result.get(timeout=TIMEOUT_SECONDS) for result in pending]


def worker_arguments(queue: str, processes: int) -> list[str]:
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel", "WARNING"]
    return ["celery", "--app", __name__, "worker", "--queues", queue, "--concurrency", str(processes), *quiet]
