"""Compares Python workers on leasemq with Celery and Dramatiq on Redis.

It needs leasemq and redis-server in PATH, and: pip install ./python -r bench/python/requirements.txt

Each round runs all systems, and the order rotates. A run fills a new queue, starts the workers, and measures the jobs
per second over the middle 80% of the backlog. It then sends single jobs to the idle workers, and measures the time from
the call of send to the start of the handler. A first round, which is not reported, sizes each system's backlog.
"""

import argparse
import contextlib
import importlib
import importlib.metadata
import os
import platform
import shutil
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from record import RECORD, TIMEOUT_SECONDS
from stolen import reporting_stolen_time

from leasemq.testing import Broker

SYSTEMS = ("leasemq", "dramatiq", "celery")
PERSISTENCE = {
    "everysec": "append-only file, flushed once per second, so a power loss can take acknowledged jobs",
    "always": "append-only file, flushed before each answer",
    "off": "no persistence",
}
SEND_INTERVAL_SECONDS = 0.01


@dataclass
class Run:
    jobs_per_second: float
    latencies_ms: list[float]


@contextlib.contextmanager
def running(command: list[str], log: Path, env: dict[str, str]) -> Iterator[Callable[[Callable[[], bool]], None]]:
    """Runs a command in a process group of its own. Yields a function that waits for a condition while it runs."""

    def wait_until(condition: Callable[[], bool]) -> None:
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while not condition():
            if process.poll() is not None or time.monotonic() > deadline:
                sys.exit(f"{' '.join(command)} has exited or is stuck:\n{log.read_text()}")
            time.sleep(0.02)

    with log.open("w") as output:
        process = subprocess.Popen(
            command,
            cwd=Path(__file__).parent,
            env=os.environ | env,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
    try:
        yield wait_until
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@contextlib.contextmanager
def redis(directory: Path, persistence: str) -> Iterator[str]:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--dir", str(directory), "--save", ""]
    if persistence != "off":
        command += ["--appendonly", "yes", "--appendfsync", persistence, "--auto-aof-rewrite-percentage", "0"]
    log = directory / "redis.log"
    with running(command, log, {}) as wait_until:
        wait_until(lambda: "Ready to accept connections" in log.read_text())
        yield f"redis://127.0.0.1:{port}"


@contextlib.contextmanager
def servers(options: argparse.Namespace) -> Iterator[Path]:
    """Runs Redis and a broker, and points the environment at them. Yields a temporary directory."""
    with (
        tempfile.TemporaryDirectory(prefix="leasemq-bench-") as directory,
        redis(Path(directory), options.redis_persistence) as redis_url,
        Broker(flags=["--io", "auto", "--segment-size", "32MiB"]) as broker,  # the broker's defaults
        reporting_stolen_time(),
    ):
        env = broker.env | {"BENCH_REDIS": redis_url}
        os.environ.clear()
        os.environ.update(env)
        yield Path(directory)


def rotations(rounds: int) -> Iterator[tuple[int, str]]:
    """Yields the number of the round and the system for each run."""
    for number in range(rounds):
        first = number % len(SYSTEMS)
        for system in SYSTEMS[first:] + SYSTEMS[:first]:
            yield number, system


def measure(system: str, queue: str, backlog: int, options: argparse.Namespace, directory: Path) -> Run:
    app = importlib.import_module(f"on_{system}")
    records = directory / f"{queue}.records"
    records.touch()
    app.fill(queue, backlog)
    command = [sys.executable, "-m", *app.worker_arguments(queue, options.processes)]
    env = {"BENCH_QUEUE": queue, "BENCH_RECORDS": str(records), "BENCH_CPU_MS": str(options.cpu_ms)}
    with running(command, directory / f"{queue}.log", env) as wait_until:
        wait_until(lambda: records.stat().st_size >= backlog * RECORD.size)
        for _ in range(options.samples):
            time.sleep(SEND_INTERVAL_SECONDS)
            app.send(queue, time.monotonic())
        wait_until(lambda: records.stat().st_size >= (backlog + options.samples) * RECORD.size)
    rows = list(RECORD.iter_unpack(records.read_bytes()))
    starts = sorted(started for sent, started in rows if not sent)
    if len(starts) != backlog:
        sys.exit(f"{system} ran {len(starts)} jobs for a backlog of {backlog}")
    middle = starts[backlog // 10 : -(backlog // 10)]
    latencies_ms = [(started - sent) * 1000 for sent, started in rows if sent]
    return Run((len(middle) - 1) / (middle[-1] - middle[0]), latencies_ms)


def compare(options: argparse.Namespace, directory: Path) -> dict[str, list[Run]]:
    backlogs = {}
    for system in SYSTEMS:
        trial = measure(system, f"{system}_trial", max(int(1000 * options.seconds), 50), options, directory)
        backlogs[system] = max(int(trial.jobs_per_second * options.seconds), 50)
    runs: dict[str, list[Run]] = {system: [] for system in SYSTEMS}
    for number, system in rotations(options.rounds):
        run = measure(system, f"{system}_{number}", backlogs[system], options, directory)
        runs[system].append(run)
        print(
            f"round {number + 1:2} {system:9} {backlogs[system]:6} jobs {run.jobs_per_second:8.0f} jobs/s,"
            f" median latency {statistics.median(run.latencies_ms):7.2f} ms",
            file=sys.stderr,
        )
    return runs


def print_setup(options: argparse.Namespace) -> None:
    redis_version = subprocess.check_output(["redis-server", "--version"], text=True).split()[2].removeprefix("v=")
    peers = ", ".join(f"{name} {importlib.metadata.version(name)}" for name in SYSTEMS[1:])
    print(f"Python {platform.python_version()}, {peers}, {os.cpu_count()} cores, {options.processes} worker processes")
    print("leasemq: default flush, so every send and ack is on disk before it is answered")
    print(f"Redis {redis_version}: {PERSISTENCE[options.redis_persistence]}\n")


def report(options: argparse.Namespace, runs: dict[str, list[Run]]) -> None:
    print_setup(options)
    print(f"| system | jobs/s, median of {options.rounds} rounds | lowest | highest | send to handler, p50 | p99 |")
    print("|---|---|---|---|---|---|")
    medians = {}
    for system in SYSTEMS:
        rates = [run.jobs_per_second for run in runs[system]]
        medians[system] = statistics.median(rates)
        latencies = [ms for run in runs[system] for ms in run.latencies_ms]
        percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
        print(
            f"| {system} | {medians[system]:,.0f} | {min(rates):,.0f} | {max(rates):,.0f}"
            f" | {percentiles[49]:.2f} ms | {percentiles[98]:.2f} ms |"
        )
    best = max(SYSTEMS[1:], key=lambda system: medians[system])
    print(f"\nleasemq runs {medians['leasemq'] / medians[best]:.1f} times as many jobs per second as {best}.")


def parse_options(parser: argparse.ArgumentParser, redis_persistence: str = "everysec") -> argparse.Namespace:
    """Adds the options that all benchmarks have, and parses the command line."""
    parser.add_argument("--processes", type=int, default=2, help="worker processes of each system")
    parser.add_argument("--redis-persistence", choices=PERSISTENCE, default=redis_persistence)
    options = parser.parse_args()
    if min(options.rounds, options.samples - 1, options.processes) < 1:
        parser.error("at least 1 round, 2 samples and 1 process are required")
    if not shutil.which("redis-server"):
        parser.error("redis-server is not in PATH")
    return options


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=1, help="the intended time to work off each backlog")
    parser.add_argument("--samples", type=int, default=50, help="single jobs per run for the latency")
    parser.add_argument("--cpu-ms", type=float, default=0, help="the CPU time of each job; by default, jobs are empty")
    options = parse_options(parser)
    with servers(options) as directory:
        runs = compare(options, directory)
    report(options, runs)


if __name__ == "__main__":
    main()
