"""The Python worker of bench/features. rows.go lists the actions. At its shutdown, it prints how each body begins."""

import os

import leasemq
from leasemq import step

ACTION = os.environ["ACTION"]
HEAD_BYTES = 16  # as in ledger.go

app = leasemq.App()
done: list[str] = []


def handle(job: leasemq.Job) -> bytes:
    if ACTION == "output":
        job.emit(job.body)
    elif ACTION == "checkpoint":
        job.checkpoint(job.body)
    elif ACTION == "book":
        job.book(100).correct(60)
    elif ACTION == "retry" and job.attempt == 1:
        raise leasemq.Retry(after="1ms")
    done.append(job.body[:HEAD_BYTES].decode())
    return job.body


def run_task(body: str) -> None:
    if ACTION == "steps":
        for name in ("reserve", "charge", "ship"):
            step.run(name, str, name)
    done.append(body[:HEAD_BYTES])


@app.on_shutdown
def print_done() -> None:
    print("\n".join(done), flush=True)


if ACTION in ("task", "steps"):
    app.configure_tasks(topic="jobs", concurrency=8)
    app.task(name="job", topic="jobs", steps=ACTION == "steps")(run_task)
else:
    app.handler("jobs", group="jobs", concurrency=8, result=ACTION == "result")(handle)
