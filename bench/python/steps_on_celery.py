"""A chord of Celery, with its default prefork pool, its Redis result backend, and an ack after the job."""

import os

from celery import Celery, chord
from record import QUEUE, echo

app = Celery(broker=os.environ["BENCH_REDIS"], backend=os.environ["BENCH_REDIS"])
app.conf.update(task_acks_late=True, task_default_queue=QUEUE)
child = app.task(echo, name="child")


def add(numbers: list[int]) -> int:
    return sum(numbers)


total = app.task(add, name="total")


def fan_out(children: int) -> int:
    return int(chord(child.s(i) for i in range(children))(total.s()).get())


def worker_arguments(processes: int) -> list[str]:
    quiet = ["--without-gossip", "--without-mingle", "--without-heartbeat", "--loglevel", "WARNING"]
    return ["celery", "--app", __name__, "worker", "--concurrency", str(processes), *quiet]
