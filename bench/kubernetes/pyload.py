"""The Python half of ./load: a worker for long jobs, and as a script N senders of short ones."""

import asyncio
import os
import sys
import threading
import time

import leasemq

app = leasemq.App()


def record(kind: str, job_id: str) -> None:
    with open(f"/events/{os.environ['HOSTNAME']}.log", "a") as events:
        events.write(f"{time.time():.3f} {kind} {job_id}\n")


@app.handler("long-py", group="long-py", concurrency=3)
async def run_long(job: leasemq.Job) -> None:
    job_id = job.body.decode()
    record("started", job_id)
    try:
        while not os.path.exists("/events/finish"):
            await asyncio.sleep(0.1)
    except asyncio.CancelledError:
        record("cancelled", job_id)
        raise
    record("finished", job_id)


def send(name: str) -> None:
    with leasemq.Sender(timeout=120) as sender:
        number = 0
        while not os.path.exists("/events/stop"):
            job_id = f"{name}-{number}"
            try:
                sender.send("short", job_id.encode())
                record("sent", job_id)
            except leasemq.Error as error:
                print(error, flush=True)
                record("failed", job_id)
            number += 1
            time.sleep(0.2)


if __name__ == "__main__":
    senders = [threading.Thread(target=send, args=(f"py{i}",)) for i in range(int(sys.argv[1]))]
    for thread in senders:
        thread.start()
    for thread in senders:  # no connection can be opened once the interpreter exits
        thread.join()
