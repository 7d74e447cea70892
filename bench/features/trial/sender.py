"""The Python sender of bench/features. It reads JSON lines up to an empty line, and sends them after the next one."""

import json
import sys

import leasemq

BATCH_SIZE = 100

lines = [json.loads(line) for line in iter(sys.stdin.readline, "\n")]
with leasemq.Sender() as sender:
    print("ready", flush=True)
    sys.stdin.readline()
    for first in range(0, len(lines), BATCH_SIZE):
        sender.send_batch("jobs", [leasemq.Message(**fields) for fields in lines[first : first + BATCH_SIZE]])
    print("sent", flush=True)
    sys.stdin.readline()
