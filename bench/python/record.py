"""The jobs that all systems run."""

import os
import struct
import time

RECORD = struct.Struct("<dd")
QUEUE = os.environ.get("BENCH_QUEUE", "unused")
CPU_SECONDS = float(os.environ.get("BENCH_CPU_MS", 0)) / 1000
TIMEOUT_SECONDS = 60
CONCURRENT_JOBS, STEPS_PER_JOB = 64, 10

_file = os.open(os.environ.get("BENCH_RECORDS", os.devnull), os.O_WRONLY | os.O_APPEND)


def record(sent_at: float) -> None:
    """Records when the job was sent and when it started."""
    os.write(_file, RECORD.pack(sent_at, time.monotonic()))
    compute()


def compute() -> None:
    """Uses CPU_SECONDS of CPU time while it holds the GIL, as ordinary Python code does."""
    if CPU_SECONDS:
        end = time.thread_time() + CPU_SECONDS
        while time.thread_time() < end:
            sum(range(1000))


def echo(argument: object) -> object:
    return argument
