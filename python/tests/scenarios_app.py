"""Runs the programs of client/step/testdata/scenarios, whose README describes them."""

import asyncio
import time
from functools import partial

from steps_app import SHORT, app, fails, note

import leasemq
from leasemq import current_job, step

due_at = {}  # of the next try, by job and step


def function(x: dict, has_clock: bool) -> None:
    key, delay = (current_job().id, x["run"]), x.get("retry_after_ms", 0) / 1000
    if has_clock and time.time() < due_at.get(key, 0) - 0.002:  # the broker's clock has milliseconds
        note(f"call of {x['run']} before its time")
    if note(f"call of {x['run']}") <= x.get("fails", 0):
        due_at[key] = time.time() + delay
        raise leasemq.Retry(f"{x['run']} has failed", after=delay) if delay else ValueError(f"{x['run']} has failed")


@app.task(retries=0)
def child(name: str, num_failures: int) -> None:
    fails(f"call of {name}", num_failures)


def timeout_of(x):
    return SHORT / 4 if x.get("times_out") else None


@app.task(steps=True, retries=2)
def in_threads(program: list, has_clock: bool) -> None:
    for x in program:
        match x:
            case {"run": name}:
                step.options(retries=x.get("retries")).run(name, function, x, has_clock)
            case {"fail": name}:
                fails(name, x["fails"])
            case {"sleep": name}:
                step.sleep(name, SHORT / 4)
            case {"wait": name}:
                step.wait(name, str, timeout=timeout_of(x))
            case {"call": name}:
                step.call(name, child.message(name, x.get("fails", 0)))
            case {"try": body, "catch": handler}:
                try:
                    in_threads(body, has_clock)
                except step.Failed:
                    in_threads(handler, has_clock)
            case _:
                step.parallel({i: partial(in_threads, body, has_clock) for i, body in enumerate(x["parallel"])})


async def let_all_end(branches):
    """Joins the job's own tasks as the manual shows."""
    results = await asyncio.gather(*(branch() for branch in branches.values()), return_exceptions=True)
    if errors := [result for result in results if isinstance(result, BaseException)]:
        raise min(errors, key=lambda error: isinstance(error, step.Failed))


@app.task(steps=True, retries=2)
async def in_tasks(program: list, has_clock: bool, uses_gather: bool) -> None:
    run = partial(in_tasks, has_clock=has_clock, uses_gather=uses_gather)
    for x in program:
        match x:
            case {"run": name}:
                await step.options(retries=x.get("retries")).arun(name, function, x, has_clock)
            case {"fail": name}:
                fails(name, x["fails"])
            case {"sleep": name}:
                await step.asleep(name, SHORT / 4)
            case {"wait": name}:
                await step.await_signal(name, str, timeout=timeout_of(x))
            case {"call": name}:
                await step.acall(name, child.message(name, x.get("fails", 0)))
            case {"try": body, "catch": handler}:
                try:
                    await run(body)
                except step.Failed:
                    await run(handler)
            case _:
                join = let_all_end if uses_gather else step.aparallel
                await join({i: partial(run, body) for i, body in enumerate(x["parallel"])})
