"""The application of test_outcomes.py."""

import asyncio
import contextvars
import functools
import textwrap
import time
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal

import leasemq

app = leasemq.App()
app.configure_tasks(concurrency=2, back_off="none", max_failures=4)
trail = contextvars.ContextVar("trail", default=())


class Suppressed(Exception):
    pass


@dataclass
class Receipt:
    hook: int
    at: datetime
    price: Decimal
    digest: bytes


started = []
app.on_startup(lambda: started.append("startup"))


@app.around_job
def around(job):
    token = trail.set((*started[-1:], "around"))
    try:
        yield
    except Exception as error:
        if isinstance(error, Suppressed) or "task" in str(error):
            return
        raise
    finally:
        trail.reset(token)


@app.around_job
async def async_around(job):
    trail.set((*trail.get(), "async around"))
    yield


@app.task
def hooks() -> list[str]:
    return list(trail.get())


@app.task
async def ahooks() -> list[str]:
    return list(trail.get())


@app.task
def deliver(hook: int, at: datetime, price: Decimal = Decimal("1.10")) -> Receipt:
    return Receipt(hook, at, price, b"\xfb\xff")


@app.task
async def adeliver(hook: int, at: datetime) -> Receipt:
    await asyncio.sleep(0)
    return deliver(hook, at)


def passing_through(function):
    return functools.wraps(function)(lambda: function())


@app.task
@passing_through
async def decorated() -> str:
    return leasemq.current_job().tag.rpartition(".")[2]


@app.task(topic="async")
async def own_tag() -> str:
    return (await asyncio.to_thread(leasemq.current_job)).tag


@app.task
def parent() -> str:
    return own_tag.send().wait()


@app.task(retries=2)
def act(code: str):
    names = vars(leasemq) | {"app": app, "job": leasemq.current_job(), "time": time, "Suppressed": Suppressed}
    exec("def run():\n" + textwrap.indent(code, " "), names)
    return names["run"]()


@app.task(retries=0)
def once():
    raise KeyError("once")


@app.task
def unlimited():
    raise KeyError("unlimited")


@app.task(retries=9)
def generous():
    raise KeyError("generous")


by_profile = {name: app.task(name=name, topic=name)(lambda: 1 / 0) for name in ("jobs", "events")}
app.configure_tasks("jobs", back_off="none")
app.configure_tasks("events", back_off="none", profile="events")


@app.task(topic="slow")
def slow_back_off() -> int:
    if not leasemq.current_job().failures:
        raise leasemq.Retry(after=0)
    return leasemq.current_job().failures


app.configure_tasks("slow", back_off="fixed", back_off_min="1h")


@app.task(retries=0)
def postponed() -> int:
    if leasemq.current_job().attempt < 3:
        raise leasemq.Postpone(0)
    return leasemq.current_job().failures


@app.task
def resume() -> str:
    job = leasemq.current_job()
    if len(job.saved) < 2:
        job.checkpoint(job.saved + b"x")
        raise OSError
    return job.saved.decode()


@app.task
def mistyped(result) -> int:
    return result


@app.batch_handler("numbers", group="invert", size=3, result=True, back_off="none", max_failures=2)
def invert(jobs):
    return {job: leasemq.Reject("negative") if job.json() < 0 else 1 / job.json() for job in jobs}


@app.task(topic="audited")
def audited() -> int:
    return 5


app.handler("audited", group="audit")(lambda job: None)
