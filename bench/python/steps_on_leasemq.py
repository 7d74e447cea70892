"""leasemq with one thread for each concurrent job."""

import time

from record import CONCURRENT_JOBS, QUEUE, STEPS_PER_JOB, TIMEOUT_SECONDS

import leasemq
from leasemq import step

app = leasemq.App()
app.configure_tasks(QUEUE, concurrency=CONCURRENT_JOBS)


def same(number: int) -> int:
    return number


child = app.task(name="child", topic=QUEUE)(same)


@app.task(name="steps", topic=QUEUE, steps=True)
def many_steps() -> int:
    return sum(step.run(f"step {i}", same, i) for i in range(STEPS_PER_JOB))


@app.task(name="parent", topic=QUEUE, steps=True)
def parent(children: int) -> int:
    return sum(step.gather("all", {i: child.message(i) for i in range(children)}).values())


@app.task(name="clock", topic=QUEUE)
def slow_clock() -> float:
    time.sleep(0.02)  # its parent is suspended by then
    return time.monotonic()


@app.task(name="delays", topic=QUEUE, steps=True)
def measure_delay(is_signal: bool) -> float:
    """Returns the seconds from the call of signal, or from the return of a child, to the start of this function."""
    resumed = time.monotonic()
    return resumed - (step.wait("sent at", float) if is_signal else step.call("child", slow_clock.message()))


def run_steps() -> int:
    return many_steps.send().wait(TIMEOUT_SECONDS)


def fan_out(children: int) -> int:
    return parent.send(children).wait()


def delay_seconds(is_signal: bool) -> float:
    job = measure_delay.send(is_signal)
    if is_signal:
        while job.status().state != "suspended":
            time.sleep(0.005)
        job.signal("sent at", time.monotonic())
    return job.wait(TIMEOUT_SECONDS)


def worker_arguments(processes: int) -> list[str]:
    return ["leasemq", "steps_on_leasemq:app", "--workers", str(processes)]
