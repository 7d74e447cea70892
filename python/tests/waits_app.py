"""The tasks of test_steps_waits.py, whose branches wait or fail at the same time."""

import asyncio
import contextvars
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

from steps_app import SHORT, app, blocking, book, echo, fails, note

from leasemq import current_job, step


async def pass_turns(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


async def in_task_group(*coroutines):
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in coroutines]
    return [task.result() for task in tasks]


async def in_parallel(*coroutines):
    return list((await step.aparallel({i: partial(lambda c: c, c) for i, c in enumerate(coroutines)})).values())


async def within_a_branch(*coroutines):
    return (await step.aparallel({"all": lambda: asyncio.gather(*coroutines)}))["all"]


async def nested(*coroutines):
    return list(itertools.chain(*await in_task_group(*map(in_task_group, coroutines))))


JOINS = {join.__name__: join for join in (asyncio.gather, in_task_group, in_parallel, within_a_branch, nested)}


async def approval(name: str, seconds_to_ask: float = 0) -> str:
    async def ask() -> None:
        note(f"ask {name}")
        await asyncio.sleep(seconds_to_ask)

    await step.arun(f"ask {name}", ask)
    await pass_turns(3)
    answer = await step.await_signal(name, str)
    await step.arun(f"thank {name}", note, f"thank {name}")
    return answer


@app.task(steps=True)
async def needs_two_approvals(join: str, seconds_to_ask: float) -> list[str]:
    answers = await JOINS[join](approval("a"), approval("b", seconds_to_ask))
    await step.arun("ship", note, "ship")
    return answers


@app.task(steps=True)
async def polls_two_tools(join: str) -> list[int]:
    async def tool(name: str, num_polls: int) -> int:
        await step.arun(f"submit {name}", note, f"submit {name}")
        for i in itertools.count(1):
            await step.asleep(f"nap {name} {i}", SHORT / 4)
            if await step.arun(f"poll {name} {i}", note, f"poll {name}") == num_polls:
                return i

    return await JOINS[join](tool("a", 1), tool("b", 3))


@app.task(steps=True)
async def waits_after_a_slow_start() -> list[str]:
    """The job is suspended before the second task has called a step."""

    async def late() -> str:
        await asyncio.sleep(SHORT)
        return await approval("b")

    return await asyncio.gather(approval("a"), late())


@app.task(steps=True)
async def mails_beside_its_waits(form: str) -> list[str]:
    async def mail() -> None:
        for name in "mail", "mail again":
            await step.arun(name, note, name)
            await pass_turns(20 * (form == "TaskGroup"))

    if form == "TaskGroup":
        async with asyncio.TaskGroup() as group:
            waits = [group.create_task(step.await_signal(name, str)) for name in "ab"]
            await mail()
    else:
        waits = [asyncio.create_task(step.await_signal(name, str)) for name in "ab"]
        await mail()
    return await asyncio.gather(*waits)


@app.task(steps=True)
async def waits_in_sequence_beside_steps() -> str:
    await asyncio.gather(step.asleep("nap", 0))
    waiting = asyncio.create_task(step.await_signal("a", str))
    await asyncio.sleep(0)
    await step.arun("mail", note, "mail")
    return await waiting


@app.task(steps=True)
async def waits_beside_endless_tasks(is_in_group: bool) -> str:
    async def beat() -> None:
        for i in itertools.count():
            await step.arun(f"beat {i}", pass_turns, 1)

    keep_alive = asyncio.create_task(asyncio.Event().wait())
    async with asyncio.TaskGroup() as group:
        beating = (group if is_in_group else asyncio).create_task(beat())
        waiting = step.await_signal("a", str)
        answer = await (waiting if is_in_group else asyncio.gather(waiting))
        beating.cancel()
    keep_alive.cancel()
    return str(answer)


@app.task(steps=True)
async def fails_beside_a_wait() -> None:
    try:
        await in_task_group(step.await_signal("a", str), step.arun("pay", book, "sold-out"))
    except* step.Failed:
        await step.arun("undo", note, "undo")


@app.task(steps=True)
async def escalates_beside_a_wait() -> None:
    async def escalate() -> None:
        if await step.await_signal("b", str, timeout=SHORT / 4) is None:
            await step.arun("escalate", note, "escalate")

    await asyncio.gather(step.await_signal("a", str), escalate())


async def race(form: str) -> None:
    tasks = [asyncio.create_task(step.await_signal("a", str)), asyncio.create_task(step.await_signal("b", str))]
    if form == "after a step":
        await step.arun("mail", note, "mail")
    if form == "as_completed":
        await next(asyncio.as_completed(tasks))
    elif form == "queue":
        queue = asyncio.Queue()
        for task in tasks:
            task.add_done_callback(queue.put_nowait)
        (await queue.get()).result()
    else:
        _, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        for task in pending if "cancels" in form else ():
            task.cancel()
        await pass_turns(100 * ("cancels" in form))
    if "returns" not in form:
        await step.arun("go on", note, "go on")


@app.task(steps=True)
async def races(form: str, place: str) -> None:
    if place == "function":
        await race(form)
    else:
        await JOINS[place](race(form))


@app.task(steps=True)
async def races_a_task_that_waits_later() -> None:
    has_gone_on = asyncio.Event()

    async def slow() -> None:
        await step.arun("submit", has_gone_on.wait)
        await step.await_signal("b", str)

    tasks = [asyncio.create_task(slow()), asyncio.create_task(step.asleep("a", 0))]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    await step.arun("go on", has_gone_on.set)
    await tasks[0]


@app.task(steps=True)
async def races_a_function(in_new_task: bool) -> None:
    waiting = asyncio.create_task(step.await_signal("a", str))
    running = asyncio.create_task(step.arun("b", asyncio.sleep, SHORT))
    await asyncio.wait([waiting, running], return_when=asyncio.FIRST_COMPLETED)
    going_on = step.arun("go on", note, "go on")
    await (asyncio.gather(going_on) if in_new_task else going_on)
    await waiting


@app.task(steps=True)
async def leaves_its_wait(cancels: bool) -> None:
    waiting = asyncio.create_task(step.await_signal("a", str))
    await step.arun("mail", asyncio.sleep, SHORT / 4)
    if cancels:
        waiting.cancel()
        await pass_turns(100)


@app.task(steps=True)
def waits_in_two_threads(in_branch: bool) -> None:
    """The function keeps the first wait from returning until the second has begun."""
    is_running, has_ended = threading.Event(), threading.Event()

    def submit(pool, *call):
        return pool.submit(contextvars.copy_context().run, *call)

    def wait(name: str) -> None:
        is_running.wait(60)
        try:
            step.wait(name, str)
        finally:
            has_ended.set()

    def both() -> None:
        with ThreadPoolExecutor(3) as pool:
            submit(pool, step.run, "slow", lambda: is_running.set() or has_ended.wait(60))
            for name in "ab":
                submit(pool, wait, name)

    step.parallel({"both": both}) if in_branch else both()


@app.task(steps=True, retries=2)
async def fails_in_two_branches(join: str) -> None:
    async def flaky(name: str, times: int) -> None:
        note(f"{name} last={current_job().is_last_attempt}")
        await pass_turns(5)
        fails(name, times)

    async def late() -> None:
        await step.asleep("nap", SHORT / 4)
        with suppress(step.Failed):
            await step.arun("broken", flaky, "broken", 1000)

    await JOINS[join](step.arun("flaky", flaky, "flaky", 2), late())


@app.task
def double(n: int) -> int:
    return 2 * n


@app.task(steps=True)
def naps(seconds: float) -> int:
    step.sleep("nap", seconds)
    return 1


@app.task(steps=True)
async def calls_in_many_tasks(join: str, count: int, has_naps: bool = False) -> int:
    note("start")
    children = (naps.message(n / 50 + 0.1) if has_naps else double.message(n) for n in range(count))
    return sum(await JOINS[join](*(step.acall(f"call {n}", child) for n, child in enumerate(children))))


@app.task(steps=True)
def calls_in_many_threads(count: int) -> int:
    note("start")
    return sum(step.parallel({n: partial(step.call, f"call {n}", double.message(n)) for n in range(count)}).values())


@app.task(steps=True)
def times_out_in_three_branches() -> list[str]:
    def hang(name: str) -> None:
        note(name)
        blocking()

    def branch(name: str) -> None:
        step.options(retries=1, timeout=SHORT).run(name, hang, name)

    try:
        step.parallel({name: partial(branch, name) for name in "abc"})
    except step.Failed as failed:
        return [type(failure).__name__ for failure in failed.failures.values()]
    return []


@app.task(steps=True)
async def follows_a_graph() -> list[str]:
    async def node(name: str, needs: str) -> str:
        for need in needs:
            await nodes[need]
        await step.asleep(f"sleep {name}", SHORT)
        return await step.acall(name, echo.message(name))

    graph = {"a": "", "b": "", "c": "a", "d": "bc"}
    nodes = {name: asyncio.create_task(node(name, needs)) for name, needs in graph.items()}
    return await asyncio.gather(*nodes.values())


@app.task(steps=True)
async def uses_children_as_completed() -> list[str]:
    calls = asyncio.as_completed([step.acall(name, echo.message(name)) for name in "abcd"])
    return sorted([await step.arun(f"use {(name := await call)}", str, name) for call in calls])


@app.task(steps=True)
async def has_a_pool_of_tasks() -> list[str]:
    names, done = iter("abcd"), []

    async def work() -> None:
        for name in names:
            await step.asleep(f"sleep {name}", SHORT)
            done.append(await step.arun(name, str, name))

    await asyncio.gather(work(), work())
    return sorted(done)
