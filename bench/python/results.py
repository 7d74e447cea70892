"""Compares the results of jobs on leasemq with those of Celery and Dramatiq, which keep theirs in Redis.

It needs leasemq and redis-server in PATH, and: pip install ./python -r bench/python/requirements.txt

Each round runs all systems, and the order rotates. A run starts the workers of a new queue, whose job returns its
argument. One process then sends jobs and waits for their results, and checks each result. After a warm-up, it does
so in three ways:

  one caller    single jobs for idle workers, for the time from the call of send to the result
  many callers  threads that each send a job and wait for its result, as those of a web server do
  batches       one thread that sends a batch of jobs, and then waits for all results

The calls block, except that leasemq waits for a batch with asyncio.gather. The others have no asynchronous API.
"""

import argparse
import importlib
import itertools
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from types import ModuleType

from compare import SEND_INTERVAL_SECONDS, SYSTEMS, parse_options, print_setup, rotations, running, servers

PAYLOAD = "x" * 100


@dataclass
class Run:
    latencies_ms: list[float]
    callers_per_second: float
    batches_per_second: float


class Client:
    def __init__(self, app: ModuleType, queue: str) -> None:
        self._app, self._queue = app, queue
        self._numbers = itertools.count()

    def call(self, count: int) -> int:
        """Sends count jobs, waits for their results, and returns count."""
        arguments = [{"number": next(self._numbers), "text": PAYLOAD} for _ in range(count)]
        if self._app.call(self._queue, arguments) != arguments:
            sys.exit(f"{self._app.__name__} returned a wrong result")
        return count


def latency_ms(client: Client) -> float:
    time.sleep(SEND_INTERVAL_SECONDS)
    start = time.monotonic()
    client.call(1)
    return (time.monotonic() - start) * 1000


def rate(step: Callable[[], int], threads: int, seconds: float) -> float:
    """Returns the results per second of threads that repeat step. A first third of the time warms up."""

    def repeat(_: int) -> float:
        # Each thread measures whole steps of its own, so that no step is counted in part.
        while True:
            step()
            if (start := time.monotonic()) >= warm_at:
                break
        results = step()
        while (now := time.monotonic()) < warm_at + seconds:
            results += step()
        return results / (now - start)

    warm_at = time.monotonic() + seconds / 2
    with ThreadPoolExecutor(threads) as pool:
        return sum(pool.map(repeat, range(threads)))


def measure(system: str, queue: str, options: argparse.Namespace, directory: Path) -> Run:
    app = importlib.import_module(f"results_on_{system}")
    client = Client(app, queue)
    command = [sys.executable, "-m", *app.worker_arguments(queue, options.processes)]
    with running(command, directory / f"{queue}.log", {"BENCH_QUEUE": queue}):
        client.call(options.batch)  # waits for the workers to start
        batches = rate(lambda: client.call(options.batch), 1, options.seconds)
        callers = rate(lambda: client.call(1), options.callers, options.seconds)
        return Run([latency_ms(client) for _ in range(options.samples)], callers, batches)


def spread(rates: list[float]) -> str:
    return f"{statistics.median(rates):,.0f} ({min(rates):,.0f}\N{EN DASH}{max(rates):,.0f})"


def report(options: argparse.Namespace, runs: dict[str, list[Run]]) -> None:
    print_setup(options)
    print(f"| system | results/s, {options.callers} callers | results/s, batches of {options.batch} | p50 | p99 |")
    print("|---|---|---|---|---|")
    medians = {}
    for system in SYSTEMS:
        callers = [run.callers_per_second for run in runs[system]]
        batches = [run.batches_per_second for run in runs[system]]
        latencies = [ms for run in runs[system] for ms in run.latencies_ms]
        percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
        medians[system] = statistics.median(callers), statistics.median(batches), percentiles[49]
        times = f"{percentiles[49]:.2f} ms | {percentiles[98]:.2f} ms"
        print(f"| {system} | {spread(callers)} | {spread(batches)} | {times} |")
    print()
    for column, (what, best) in enumerate([("rate with callers", max), ("rate with batches", max), ("p50", min)]):
        value, peer = best((medians[system][column], system) for system in SYSTEMS[1:])
        print(f"leasemq's {what} is {medians['leasemq'][column] / value:.2f} times that of {peer}.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="the time for which each rate is measured")
    parser.add_argument("--samples", type=int, default=100, help="single jobs per run for the latency")
    parser.add_argument("--callers", type=int, default=64, help="threads that send and wait")
    parser.add_argument("--batch", type=int, default=200, help="jobs in a batch")
    options = parse_options(parser)
    if min(options.callers, options.batch) < 1:
        parser.error("at least 1 caller and 1 job in a batch are required")
    runs: dict[str, list[Run]] = {system: [] for system in SYSTEMS}
    with servers(options) as directory:
        for number, system in rotations(options.rounds):
            run = measure(system, f"{system}_{number}", options, directory)
            runs[system].append(run)
            print(
                f"round {number + 1:2} {system:9} callers {run.callers_per_second:6.0f}/s,"
                f" batches {run.batches_per_second:6.0f}/s, median {statistics.median(run.latencies_ms):6.2f} ms",
                file=sys.stderr,
            )
    report(options, runs)


if __name__ == "__main__":
    main()
