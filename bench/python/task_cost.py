"""Compares the CPU time of a task with that of a handler. Both are empty, or compute for --cpu-ms.

It needs leasemq in PATH, and: pip install './python[tasks]'

Each round drains one backlog of each kind, and the order alternates. The time is that of the Python worker process
between its startup and shutdown hooks. leasemq work and the broker are not included.
"""

import argparse
import os
import statistics
import time

from record import compute
from stolen import reporting_stolen_time

import leasemq
from leasemq.testing import Broker

with_handler, with_task = leasemq.App(), leasemq.App()
with_task.configure_tasks(concurrency=8)


@with_handler.handler("plain", group="plain", concurrency=8)
def handler(job: leasemq.Job) -> None:
    compute()


@with_task.task
def task() -> None:
    compute()


def print_cpu_seconds() -> None:
    print(time.process_time())


for app in (with_handler, with_task):
    app.on_startup(print_cpu_seconds)
    app.on_shutdown(print_cpu_seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--jobs", type=int, default=5000)
    parser.add_argument("--cpu-ms", type=float, default=0, help="the CPU time of each job")
    options = parser.parse_args()
    os.environ["BENCH_CPU_MS"] = str(options.cpu_ms)
    kinds = [("handler", "plain", leasemq.Message(b"{}")), ("task", task.topic, task.message())]
    costs_us: dict[str, list[float]] = {"handler": [], "task": []}
    with Broker(with_task) as broker, reporting_stolen_time():
        for _ in range(options.rounds):
            for kind, topic, message in kinds:
                with_task.send_batch(topic, [message] * options.jobs)
                start, end = map(float, broker.work(f"task_cost:with_{kind}").split())
                costs_us[kind].append((end - start) / options.jobs * 1e6)
            kinds.reverse()
    for kind, costs in costs_us.items():
        print(f"{kind}: {statistics.median(costs):.1f} µs per job ({min(costs):.1f} to {max(costs):.1f})")
    ratios = [t / h for h, t in zip(costs_us["handler"], costs_us["task"], strict=True)]
    print(f"task / handler: {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    main()
