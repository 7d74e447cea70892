"""The job that all systems run. It only records when it was sent and when it started."""

import os
import struct
import time

RECORD = struct.Struct("<dd")
QUEUE = os.environ.get("BENCH_QUEUE", "unused")

_file = os.open(os.environ.get("BENCH_RECORDS", os.devnull), os.O_WRONLY | os.O_APPEND)


def record(sent_at: float) -> None:
    os.write(_file, RECORD.pack(sent_at, time.monotonic()))
