"""The jobs that all systems run."""

import os
import struct
import time

RECORD = struct.Struct("<dd")
QUEUE = os.environ.get("BENCH_QUEUE", "unused")
TIMEOUT_SECONDS = 60

_file = os.open(os.environ.get("BENCH_RECORDS", os.devnull), os.O_WRONLY | os.O_APPEND)


def record(sent_at: float) -> None:
    """Records when the job was sent and when it started."""
    os.write(_file, RECORD.pack(sent_at, time.monotonic()))


def echo(argument: object) -> object:
    return argument
