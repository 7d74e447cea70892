"""The Python worker of bench/handovers. main.go describes what a handler says and obeys."""

import asyncio
import fcntl
import mmap
import os
from contextlib import closing
from typing import IO

import leasemq

app = leasemq.App()
heaps: list[mmap.mmap] = []


def try_lock(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


@app.handler("jobs", group="workers")
async def handle(job: leasemq.Job) -> None:
    orders, ledger = await asyncio.open_unix_connection("ledger.sock")
    with closing(ledger), open(f"{job.text()}.lock", "w") as lock:
        ledger.write(f"{job.text()} {not try_lock(lock)}\n".encode())
        verb = b""
        while verb != b"finish":
            verb, number = (await orders.readline()).split()
            if verb == b"allocate":
                heaps.append(mmap.mmap(-1, int(number) << 20, mmap.MAP_PRIVATE | mmap.MAP_POPULATE))
            elif verb == b"signal":
                os.kill(os.getppid(), int(number))
            ledger.write(b"\n")
