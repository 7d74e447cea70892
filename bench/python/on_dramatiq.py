"""Dramatiq with its defaults, which are 8 threads per process and an ack after the job."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from record import QUEUE, record

broker = RedisBroker(url=os.environ["BENCH_REDIS"])
dramatiq.set_broker(broker)
job = dramatiq.actor(record, queue_name=QUEUE)


def send(queue: str, sent_at: float) -> None:
    broker.enqueue(job.message(sent_at).copy(queue_name=queue))


def fill(queue: str, count: int) -> None:
    for _ in range(count):
        send(queue, 0.0)


def worker_arguments(queue: str, processes: int) -> list[str]:
    return ["dramatiq", "on_dramatiq", "--processes", str(processes)]
