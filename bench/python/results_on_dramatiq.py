"""Dramatiq with its defaults, and with its Redis result backend."""

import os

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend
from record import QUEUE, TIMEOUT_SECONDS, echo

backend = RedisBackend(url=os.environ["BENCH_REDIS"])
broker = RedisBroker(url=os.environ["BENCH_REDIS"])
broker.add_middleware(Results(backend=backend))
dramatiq.set_broker(broker)
job = dramatiq.actor(echo, queue_name=QUEUE, store_results=True)


def call(queue: str, arguments: list[object]) -> list[object]:
    pending = [broker.enqueue(job.message(argument).copy(queue_name=queue)) for argument in arguments]
    return [backend.get_result(message, block=True, timeout=TIMEOUT_SECONDS * 1000) for message in pending]


def worker_arguments(queue: str, processes: int) -> list[str]:
    return ["dramatiq", "results_on_dramatiq", "--processes", str(processes)]
