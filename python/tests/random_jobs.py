"""Random jobs of steps, sleeps, failures and step.parallel, for test_steps_replays.py."""

import itertools
import random
from functools import partial

import leasemq
from leasemq import current_job, step

app = leasemq.App()
app.configure_tasks(concurrency=4, back_off="none", max_failures=-1)

once_more = step.options(retries=1)
happened = set()


def build(seed):
    """Returns a job: a list of ["run", name, behavior], ["sleep", name], ["try", body, handler], ["parallel", ...]."""
    choices, numbers = random.Random(seed), itertools.count()

    def block(depth):
        return [node(depth) for _ in range(choices.randint(1, 3))]

    def node(depth):
        kind = choices.choice(["run", "run", "sleep"] + ["try", "parallel", "parallel"] * (depth > 0))
        if kind == "try":
            return [kind, block(depth - 1), block(0)]
        if kind == "parallel":
            return [kind, *(block(depth - 1) for _ in range(choices.randint(1, 3)))]
        behavior = choices.choices(["works", "flaky", "broken", "rejects"], [8, 3, 1, 1])
        return [kind, f"{kind} {next(numbers)}", *(behavior if kind == "run" else ())]

    return [["try", block(2), block(1)], *block(1)]


def is_first(*event):
    key = current_job().id, *event
    return key not in happened and not happened.add(key)


def function(name: str, behavior: str) -> str:
    if behavior == "rejects":
        raise leasemq.Reject(name)
    if behavior == "broken" or (behavior == "flaky" and is_first("failure", name)):
        raise ValueError(name)
    return name


def describe(failed):
    failures = {key: describe(failure) for key, failure in failed.failures.items()}
    return [str(failed), failed.step, failed.error_type, failed.error, failed.results, failures]


def interrupt(is_wanted, *place):
    """Ends the attempt when the job first comes to a place, as a deployment would."""
    if is_wanted and is_first(*place):
        raise leasemq.Postpone(0)


@app.task(steps=True)
def in_threads(nodes: list, interrupts: bool) -> list:
    def run(kind, *parts):
        if kind == "try":
            try:
                return in_threads(parts[0], interrupts)
            except step.Failed as failed:
                return [describe(failed), in_threads(parts[1], interrupts)]
        if kind == "parallel":
            return step.parallel({f"b{i}": partial(in_threads, body, interrupts) for i, body in enumerate(parts)})
        interrupt(interrupts, "before", parts[0])
        value = step.sleep(parts[0], 0.01) if kind == "sleep" else once_more.run(parts[0], function, *parts)
        interrupt(interrupts, "after", parts[0])
        return value

    return [run(*node) for node in nodes]


@app.task(steps=True)
async def in_tasks(nodes: list, interrupts: bool) -> list:
    async def afunction(name: str, behavior: str) -> str:
        return function(name, behavior)

    async def run(kind, *parts):
        if kind == "try":
            try:
                return await in_tasks(parts[0], interrupts)
            except step.Failed as failed:
                return [describe(failed), await in_tasks(parts[1], interrupts)]
        if kind == "parallel":
            return await step.aparallel({f"b{i}": partial(in_tasks, body, interrupts) for i, body in enumerate(parts)})
        interrupt(interrupts, "before", name := parts[0])
        value = await (step.asleep(name, 0.01) if kind == "sleep" else once_more.arun(name, afunction, *parts))
        interrupt(interrupts, "after", name)
        return value

    return [await run(*node) for node in nodes]
