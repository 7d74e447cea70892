"""The tasks of test_steps.py, which run both in the test's process and in a worker."""

import asyncio
import contextvars
import os
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

import leasemq
from leasemq import current_job, step

app = leasemq.App()
app.configure_tasks(concurrency=4, back_off="none")
app.configure_tasks("single", concurrency=1)

SHORT = 0.2


def events(id):
    """Counts the events of a job and its descendants."""
    path = Path(os.environ["STEPS_EVENTS"], id)
    return Counter(path.read_text().splitlines() if path.exists() else ())


def note(event: str) -> int:
    """Records an event, and returns how often it has happened."""
    job = current_job()
    root = job.properties.get("root", job.id)
    with open(Path(os.environ["STEPS_EVENTS"], root), "a") as file:
        file.write(event + "\n")
    return events(root)[event]


@app.around_send
def name_the_root(sending):
    if job := current_job(None):
        root = {"root": job.properties.get("root", job.id)}
        sending.messages[:] = [replace(m, properties={**m.properties, **root}) for m in sending.messages]
        note(f"sending {len(sending.messages)}")
    yield
    assert len(sending.sent) == len(sending.messages)


@app.around_job
def swallow(job):
    try:
        yield
    except BaseException as error:
        note(f"hook saw {type(error).__name__}")
        if job.key != "swallow":
            raise


@dataclass
class Approval:
    by: str
    at: datetime | None = None


def pair() -> tuple[uuid.UUID, Approval]:
    note("pair")
    return uuid.uuid4(), Approval("ann", datetime.now(UTC))


@app.task(retries=0)
def square(n: int) -> int:
    note(f"square {n}")
    if n < 0:
        raise ValueError("negative")
    return n * n


@app.remote_task("nobody.runs", topic="nobody")
def unserved() -> int: ...


@app.task(steps=True)
def replay() -> list[int]:
    note("start")
    id, approval = step.run("pair", pair)
    note(f"{id!r} {approval.at.isoformat()}")
    step.sleep("nap", SHORT)
    step.sleep("past", datetime(2000, 1, 1, tzinfo=UTC))
    return [current_job().attempt, current_job().failures]


@app.task(steps=True)
async def every_async_form() -> list[object]:
    async def slow() -> int:
        await asyncio.sleep(2 * SHORT)
        return note("slow")

    ran = await asyncio.gather(step.arun("slow", slow), step.arun("def", note, "def"), step.asleep("nap", SHORT))
    called = await step.acall("call", square.message(2))
    gathered = await step.agather("gather", {n: square.message(n) for n in (3, 4)})
    await step.asend("send", square.message(5))
    return [*ran, called, gathered[3], gathered[4], await step.await_signal("go", str)]


@app.task(steps=True)
async def saves_just_before_a_suspension() -> list[object]:
    async def quick() -> int:
        return note("quick")

    return await asyncio.gather(step.arun("quick", quick), step.asleep("nap", SHORT))


@app.task(steps=True)
async def begins_a_step_during_a_suspension() -> list[object]:
    has_tried = asyncio.Event()

    async def slow() -> int:
        runs = note("slow")
        await has_tried.wait()
        await asyncio.sleep(SHORT)
        return runs

    async def late() -> int:
        await asyncio.sleep(SHORT)
        try:
            return await step.arun("late", note, "late")
        finally:
            has_tried.set()

    return await asyncio.gather(step.arun("slow", slow), step.asleep("nap", SHORT), late())


@app.task(steps=True)
def in_threads() -> list[int]:
    together = threading.Barrier(3)

    def meet(n: int) -> int:
        together.wait(60)
        return n * note(f"meet {n}")

    with ThreadPoolExecutor(3) as pool:
        runs = [pool.submit(contextvars.copy_context().run, step.run, f"meet {n}", meet, n) for n in range(3)]
    step.sleep("nap", SHORT)
    return [run.result() for run in runs]


@app.task(steps=True, retries=1)
def each_step_fails_once(last_fails: int) -> None:
    def flaky(name: str, failures: int) -> None:
        if note(name) <= failures:
            note(f"{name} last={current_job().is_last_attempt}")
            raise ValueError(f"{name} has failed")

    for name, failures in {"a": 1, "b": 1, "c": last_fails}.items():
        step.run(name, flaky, name, failures)


@dataclass(frozen=True)
class FrozenError(Exception):
    pass


@app.task(steps=True)
def total(numbers: list[int]) -> int:
    if note("start") > 1:
        numbers.reverse()
    squares = step.gather("squares", {n: square.message(n) for n in numbers})
    assert list(squares.items()) == [(n, n * n) for n in numbers]
    return sum(squares.values())


@app.task(steps=True, retries=2)
def changes_between_runs() -> list[int]:
    first = note("start") == 1
    for name in ("a", "b") if first else ("new", "b", "a"):
        step.run(name, note, name)
    sent = step.send("mail", square.message(7 if first else 8))
    note(sent)
    if first:
        raise ValueError("after the send")
    numbers = (1,) if note("gather") == 1 else (2, 1)
    return list(step.gather("squares", {("n", n, "x" * 300): square.message(n) for n in numbers}).values())


@app.task(steps=True)
def compensates() -> list[object]:
    try:
        step.gather("charge", {"good": square.message(3), "bad": square.message(-1)})
    except step.Failed as failed:
        step.run("release", note, "release")
        step.sleep("nap", SHORT)
        return [failed.step, failed.id, failed.state, failed.error, list(failed.failures), failed.results]
    return []


@app.task(steps=True)
def collects_failures() -> list[str]:
    first = step.gather("first", {n: square.message(n) for n in (1, -2)}, return_failures=True)
    second = step.gather("second", {1: square.message(1), 2: unserved.message()}, timeout=2, return_failures=True)
    return [type(value).__name__ for value in (*first.values(), *second.values())]


@app.task(steps=True)
def times_out() -> str:
    try:
        step.call("late", approve.message(None), timeout=SHORT)
    except step.Timeout as timeout:
        return timeout.id
    return ""


@app.task(steps=True)
def times_out_with_a_dead_child() -> None:
    try:
        step.gather("both", {"open": unserved.message(), "dead": square.message(-1)}, timeout=2)
    except step.Timeout as timeout:
        assert timeout.id == timeout.failures["open"].id
        raise


@app.task(steps=True)
def approve(timeout_seconds: float | None) -> Approval | None:
    note(f"approver {current_job().id}")
    approval = step.wait("approved", Approval, timeout=timeout_seconds)
    step.run("own", note, "own")
    step.wait("end", bool)
    return approval


@app.task(steps=True)
def awaits_approver() -> Approval | None:
    return step.call("child", approve.message(None))


@app.task(steps=True, topic="single")
def tree(depth: int) -> int:
    return sum(step.gather("parts", {n: tree.message(depth - 1) for n in range(2)}).values()) if depth else 1


@app.task(steps=True)
def wraps_suspension(how: str) -> str:
    try:
        step.sleep("nap", SHORT)
    except step.Suspended as suspended:
        if how == "replace":
            raise ValueError("wrapped") from suspended
        if how == "next step":
            step.run("next", note, "too early")
        return "too early"
    return "resumed"


@app.task
def echo(text: str) -> str:
    return text


@app.task
def too_much() -> str:
    return "x" * (300 << 10)


@app.task(steps=True)
def large_children() -> int:
    texts = step.gather("large", {n: echo.message("é" * 100_000) for n in range(15)})
    return sum(map(len, texts.values()))


@app.task
def child_key() -> str:
    return step.key()


@app.task(steps=True)
def keys() -> list[str]:
    note(step.key())
    own = [step.key(), step.run("a", step.key), step.run("b", step.key)]
    return own + list(step.gather("children", {n: child_key.message() for n in (0, Path("a/b"))}).values())


@app.task
def child_options() -> list[str]:
    job = current_job()
    names = "leasemq-parent", "leasemq-priority", "leasemq-start-within-ms", "mine"
    return [job.key, job.order_key, *(job.properties[name] for name in names)]


@app.task(steps=True)
def sends_options() -> list[str]:
    options = {"key": "k", "order_key": "o", "priority": "high", "start_within": "1h", "properties": {"mine": "é"}}
    return step.call("child", child_options.options(**options).message())


def fails(name: str, times: int) -> str:
    if note(name) <= times:
        raise ValueError(f"{name} has failed")
    return name


@app.task(retries=0, step_retries=1)
def saves_a_failure() -> None:
    try:
        step.options(retries=2).run("charge", fails, "charge", 3)
    except Exception as failed:
        note(f"{type(failed).__name__} {failed.step} {failed.error_type} {failed.error}")
        step.run("release", fails, "release", 1)
        step.sleep("nap", SHORT)
        raise
    step.run("ship", note, "ship")


@app.task(step_retries=0)
def postpones_in_a_step() -> None:
    def charge() -> None:
        if note("charge") == 1:
            raise leasemq.Postpone(0)

    try:
        step.run("charge", charge)
    except Exception:
        step.run("release", note, "release")
        raise


@app.task(steps=True)
async def leaves_a_step_behind() -> bool:
    endless = asyncio.ensure_future(step.arun("endless", asyncio.sleep, 3600))
    await step.arun("quick", note, "quick")
    return endless.done()


def blocking() -> None:
    while True:
        current_job().progress()
        time.sleep(0.01)


@app.task(steps=True, retries=0)
async def function_times_out(kind: str) -> str:
    async def awaiting() -> None:
        await asyncio.Event().wait()

    note("start")
    try:
        await step.options(retries=1, timeout=SHORT).arun("slow", blocking if kind == "def" else awaiting)
    except step.Timeout as timeout:
        return timeout.step
    return ""


@app.task(steps=True, retries=2)
async def fails_beside_a_paid_step() -> list[object]:
    async def paid() -> int:
        runs = note("paid")
        await asyncio.sleep(SHORT)
        return runs

    return await asyncio.gather(step.arun("flaky", fails, "flaky", 2), step.arun("paid", paid))


async def takes(seconds: float, event: str) -> None:
    note(event)
    await asyncio.sleep(seconds)


@app.task(steps=True)
async def awaits_a_branch_after_a_dead_child() -> bool:
    has_failed = asyncio.Event()

    async def report() -> bool:
        await has_failed.wait()
        await step.arun("report", note, "report")
        return True

    reporting = asyncio.create_task(report())
    try:
        await asyncio.gather(step.acall("square", square.message(-1)), reporting)
    except step.Failed:
        has_failed.set()
    return await reporting


@app.task(step_retries=1)
async def asks_beside_its_wait() -> None:
    async def ask() -> None:
        await asyncio.sleep(SHORT / 4)
        fails("ask", 1)

    await asyncio.gather(step.await_signal("approved", str), step.arun("ask", ask))


@app.task(retries=0, step_retries=2)
def notes_its_last_try() -> bool:
    def charge() -> None:
        note(f"try {note('charge')}: {current_job().is_last_attempt}")
        raise ValueError("declined")

    with suppress(step.Failed):
        step.run("charge", charge)
    return step.run("release", lambda: current_job().is_last_attempt)


@app.task(steps=True, retries=0)
async def times_out_beside_paid_steps() -> str:
    async def branch(n: int) -> None:
        await step.arun(f"first {n}", takes, n * SHORT, "paid")
        await step.arun(f"second {n}", takes, SHORT, f"second {n}")

    try:
        await asyncio.gather(branch(1), branch(2), step.options(timeout=SHORT / 4).arun("slow", blocking))
    except step.Timeout as timeout:
        return timeout.step
    return ""


@app.task(steps=True)
async def calls_in_branches() -> list[int]:
    async def branch(n: int) -> int:
        return await step.acall(f"call {n}", square.message(n * await step.arun(f"run {n}", note, f"run {n}")))

    return await asyncio.gather(*map(branch, range(4)))


@app.task(steps=True)
async def awaits_approvers() -> None:
    await asyncio.gather(*(step.acall(f"call {n}", approve.message(None)) for n in range(5)))


@app.task(steps=True)
def uses_short_forms() -> list[str]:
    due = step.run("due", lambda: datetime.now(UTC) + timedelta(seconds=SHORT))
    values = step.run("now", time.time), step.run("id", uuid.uuid4), step.run("mix", lambda: {"a": (b"\xff", {1}, "x")})
    note(repr(values))
    step.sleep("nap", due - datetime.now(UTC))
    step.sleep("past", timedelta(days=-1))
    return [type(values[0]).__name__, type(values[1]).__name__, repr(values[2])]


@app.task
def duplicate() -> str:
    raise leasemq.Duplicate


@app.task(steps=True)
def calls_a_duplicate() -> str:
    return step.call("child", duplicate.message())


@app.task
def forwards_properties() -> list[str]:
    return [child_key.options(properties=current_job().properties).send().id for _ in range(2)]


@app.task(steps=True)
def calls_a_forwarder() -> list[str]:
    return step.call("child", forwards_properties.message())


def own_priority() -> str:
    return current_job().properties["leasemq-priority"]


unstated, stated = app.task(own_priority), app.task(name="stated", priority="normal")(own_priority)


@app.task(steps=True, priority="high")
def passes_its_priority_on() -> list[str]:
    children = unstated, stated, unstated.options(priority="normal"), unstated.options(order_key="k")
    return list(step.gather("all", {n: child.message() for n, child in enumerate(children)}).values())


def own_keys() -> str:
    job = current_job()
    return f"{job.order_key} {job.properties['leasemq-priority']}"


app.configure_tasks("tenants", max_per_key=1)
of_tenant, of_nobody = app.task(topic="tenants")(own_keys), app.task(name="of_nobody")(own_keys)


@app.task(topic="tenants", steps=True, priority="high")
def passes_its_order_key_on() -> list[str]:
    children = of_tenant, of_tenant.options(order_key="other"), of_tenant.options(order_key=""), of_nobody
    return list(step.gather("all", {n: child.message() for n, child in enumerate(children)}).values())


@app.task(steps=True)
def keeps_its_order_key() -> str:
    return step.call("call", of_nobody.message())


@app.task(steps=True)
def keeps_a_wait_open() -> str:
    step.wait("ask", str, signal="approved", timeout=0, keep_open=True)
    step.wait("go", bool)
    return step.wait("ask again", str, signal="approved")


@app.handler("plain", group="g", steps=True, result=True)
def handler(job):
    return step.run("a", note, "a") + step.wait("n", int)


@app.task(retries=0)
def undeclared() -> None:
    step.run("a", note, "ran")


def nested() -> int:
    return step.run("inner", note, "ran")


def large() -> str:
    return "x" * (256 << 10)


def wrong_type() -> int:
    return "many"


@dataclass
class Grows:
    n: int

    def __post_init__(self):
        self.n += 1


async def coroutine() -> None:
    note("ran")


MISTAKES = {
    "used twice": lambda: [step.run("a", note, "a") for _ in range(2)],
    "is inside step 'outer'": lambda: step.run("outer", nested),
    "has no return annotation": lambda: step.run("a", lambda: Approval("ann")),
    "must be the name": lambda: step.run(nested, nested),
    "1 to 255 bytes": lambda: step.sleep("", 1),
    "store it elsewhere": lambda: step.run("a", large),
    "its value cannot be saved": lambda: step.run("a", wrong_type),
    "would arrive with another value": lambda: step.run("a", Grows, 1),
    "needs a dict of functions": lambda: step.parallel([nested]),
    "the branch 'a' is an async def": lambda: step.parallel({"a": coroutine}),
    "step.parallel is inside step": lambda: step.run("outer", lambda: step.parallel({})),
    "'a' is used twice": lambda: step.parallel({n: lambda: step.run("a", int) for n in (1, 2)}),
    "use await step.arun": lambda: step.run("a", coroutine),
    "must come from task.message": lambda: step.call("a", leasemq.Message("x")),
    "needs a dict": lambda: step.gather("a", [square.message(1)]),
    "have the key '1'": lambda: step.gather("a", {1: square.message(1), "1": square.message(1)}),
    "gather in two levels": lambda: step.gather("a", dict.fromkeys(range(10_001), square.message(1))),
    "cannot have a delay": lambda: step.send("a", square.options(delay=1).message(1)),
    "or a unique key": lambda: step.call("a", square.options(unique_key="k").message(1)),
    "pass a reference": lambda: step.call("a", echo.message("x" * (1 << 20))),
    "is lost": lambda: step.call("a", too_much.message()),
}
ASYNC_MISTAKES = {
    "use await step.aparallel": lambda: step.parallel({}),
    "use await step.asleep": lambda: step.sleep("a", 1),
}


@app.task(steps=True)
def swallows_mistake(name: str) -> None:
    with suppress(Exception):
        MISTAKES[name]()
    step.run("later", note, "ran")


@app.task(steps=True)
async def makes_async_mistake(name: str) -> None:
    await ASYNC_MISTAKES[name]()


def insert_order(code: int) -> None:
    note("insert")
    raise OSError(code) if code else FrozenError


@app.task(steps=True, retries=1)
def inspects_a_failure(code: int) -> None:
    try:
        step.run("insert", insert_order, code)
    except Exception as error:
        note(repr((error, vars(error), error.__cause__, error.__context__)))
    step.sleep("nap", SHORT)


@app.task(steps=True, retries=5)
def logs_in_finally() -> str:
    try:
        return step.run("charge", fails, "charge", 1)
    finally:
        step.run("log", note, "log")


@app.task(steps=True, retries=5)
def works_beside_a_failing_thread() -> str:
    with ThreadPoolExecutor() as pool:
        paying = pool.submit(contextvars.copy_context().run, step.run, "charge", fails, "charge", 1)
        paying.exception()
        step.run("mail", note, "mail")
    return paying.result()


@app.task(steps=True)
def never_succeeds() -> None:
    step.run("charge", fails, "charge", 1000)


@app.task(steps=True, retries=1)
async def awaits_a_cancelled_future() -> str:
    async def fetch() -> str:
        if note("fetch") == 1:
            (shared := asyncio.Future()).cancel()
            await shared
        return "fetched"

    return await step.arun("fetch", fetch)


def book(item: str) -> str:
    note(f"book {item}")
    if item.startswith("sold-out"):
        raise leasemq.Reject("sold out")
    return item


def note_outcome(failed: step.Failed) -> None:
    note(repr((str(failed), failed.step, failed.results, {key: f.error for key, f in failed.failures.items()})))


@app.task(steps=True, retries=3)
def books_in_threads(items: list[str]) -> dict[str, str]:
    def branch(item: str) -> str:
        step.run(f"quote {item}", fails, f"quote {item}", item == "flaky")
        return step.run(f"book {item}", book, item)

    try:
        return step.parallel({item: partial(branch, item) for item in items})
    except step.Failed as failed:
        note_outcome(failed)
        step.parallel({item: partial(step.run, f"undo {item}", note, f"undo {item}") for item in failed.results})
        step.sleep("nap", SHORT)
        return {}


@app.task(steps=True, retries=3)
async def books_in_tasks(items: list[str]) -> dict[str, str]:
    slot = asyncio.Semaphore(1)  # a branch that pauses must release it

    async def branch(item: str) -> str:
        async with slot:
            await step.arun(f"quote {item}", fails, f"quote {item}", item == "flaky")
            return await step.arun(f"book {item}", book, item)

    try:
        return await step.aparallel({item: partial(branch, item) for item in items})
    except step.Failed as failed:
        note_outcome(failed)
        for item in failed.results:
            await step.arun(f"undo {item}", note, f"undo {item}")
        await step.asleep("nap", SHORT)
        return {}


@app.task(steps=True)
def asks_in_another_branch(has_bug: bool) -> dict[str, object]:
    has_paused = threading.Event()

    def wait() -> str:
        try:
            return step.wait("approved", str)
        finally:
            has_paused.set()

    def ask() -> int:
        has_paused.wait(60)
        step.run("draft", note, "draft")
        if has_bug:
            raise leasemq.Reject("no approver")
        return step.run("ask", note, "ask")

    try:
        return step.parallel({"wait": wait, "ask": ask})
    except leasemq.Reject:
        step.run("go on", note, "go on")
        return {}


@app.task(steps=True, retries=3)
async def is_interrupted_beside_a_wait(how: str) -> dict[str, object]:
    has_paused = asyncio.Event()

    async def wait() -> str:
        try:
            return await step.await_signal("approved", str)
        finally:
            has_paused.set()

    async def ask() -> int:
        await has_paused.wait()
        if note("branch") == 1:
            if how == "postponed":
                raise leasemq.Postpone(0)
            limit.reschedule(0)
            await asyncio.Event().wait()
        return await step.arun("ask", note, "ask")

    async with asyncio.timeout(None) as limit:
        return await step.aparallel({"wait": wait, "ask": ask})


@app.task(steps=True)
async def waits_in_a_task_group(nesting: str) -> None:
    """The function asks for an approval, so the suspension must not cancel it."""
    is_asking, wait = asyncio.Event(), partial(step.await_signal, "approved", str)

    async def ask() -> int:
        is_asking.set()
        await asyncio.sleep(SHORT)
        return note("ask")

    async def approval() -> None:
        await is_asking.wait()
        await (step.aparallel({"wait": wait}) if nesting == "outside" else wait())

    async def both() -> None:
        await in_task_group(step.arun("ask", ask), approval())

    await (both() if nesting == "outside" else step.aparallel({"both": both}))


@app.task(steps=True)
def calls_in_parallel() -> dict[int, int]:
    def branch(n: int) -> int:
        return step.call(f"second {n}", square.message(step.call(f"first {n}", square.message(n))))

    return step.parallel({n: partial(branch, n) for n in (3, 2)})


@app.task(steps=True)
def lets_a_branch_fail() -> None:
    step.parallel({"hotel": partial(step.options(retries=0).run, "book", fails, "book", 1), "car": int})


async def in_task_group(*branches):
    try:
        async with asyncio.TaskGroup() as group:
            for branch in branches:
                group.create_task(branch)
    except* step.Failed as errors:
        raise errors.exceptions[0] from None


@app.task(steps=True)
async def compensates_during_a_booking(join: str, undoes_in_task: bool) -> None:
    """The failed branch closes its connection, while the other one starts another booking."""
    has_failed, is_booking = asyncio.Event(), asyncio.Event()

    async def pay() -> None:
        try:
            await step.arun("pay", book, "sold-out")
        finally:
            has_failed.set()
            await is_booking.wait()

    async def book_slowly() -> None:
        is_booking.set()
        await asyncio.sleep(SHORT)

    async def travel() -> None:
        await step.arun("flight", book, "flight")
        await has_failed.wait()
        await step.arun("hotel", book_slowly)

    try:
        await (asyncio.gather if join == "gather" else in_task_group)(pay(), travel())
    except step.Failed:
        undo = step.arun("undo", note, "undo")
        await (asyncio.gather(undo) if undoes_in_task else undo)


@app.task(steps=True)
async def books_after_its_compensation() -> None:
    is_undone = asyncio.Event()

    async def travel() -> None:
        await step.arun("flight", book, "flight")
        await is_undone.wait()
        await step.arun("hotel", book, "hotel")

    travelling = asyncio.create_task(travel())
    with suppress(step.Failed):
        await asyncio.gather(step.arun("pay", book, "sold-out"), travelling)
    await step.arun("undo", note, "undo")
    is_undone.set()
    await travelling


@app.task(steps=True)
def books_in_a_pool(lets_all_end: bool) -> None:
    has_booked, may_go_on = threading.Event(), threading.Event()

    def travel() -> None:
        step.run("flight", book, "flight")
        has_booked.set()
        may_go_on.wait(60)
        step.run("hotel", book, "hotel")

    def submit(*call):
        return pool.submit(contextvars.copy_context().run, *call)

    with ThreadPoolExecutor(2) as pool:
        travelling = submit(travel)
        has_booked.wait(60)
        paying = submit(step.run, "pay", book, "sold-out")
        if lets_all_end:
            may_go_on.set()
            travelling.result()
        try:
            paying.result()
        except step.Failed:
            step.run("log", note, "log")
            submit(step.run, "undo", note, "undo").result()
        finally:
            may_go_on.set()


@app.task(steps=True)
async def lets_its_own_tasks_end() -> list[str]:
    slots = asyncio.Semaphore(2)

    async def branch(item: str) -> str:
        async with slots:
            await step.arun(f"quote {item}", note, "quote")
            return await step.arun(f"book {item}", book, item)

    results = await asyncio.gather(*map(branch, ["sold-out", "flight", "hotel", "car"]), return_exceptions=True)
    bookings = [result for result in results if isinstance(result, str)]
    await asyncio.gather(*(step.arun(f"undo {item}", note, f"undo {item}") for item in bookings))
    await step.asleep("nap", SHORT)
    return bookings


@app.task(steps=True)
async def handles_a_failure_in_the_background() -> int:
    has_failed, has_mailed = asyncio.Event(), asyncio.Event()

    async def enrich() -> int:
        with suppress(step.Failed):
            await step.arun("optional", book, "sold-out")
        has_failed.set()
        await has_mailed.wait()
        return await step.arun("enrich", note, "enrich")

    enriching = asyncio.create_task(enrich())
    await has_failed.wait()
    await step.arun("mail", note, "mail")
    has_mailed.set()
    return await enriching


@app.task(steps=True)
async def cancels_a_charge(reaction: str) -> None:
    async def charge() -> None:
        if note("charge") == 1:
            limit.reschedule(0)
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                if reaction == "fails":
                    raise OSError("cannot close the connection") from None
                if reaction == "stops":
                    raise

    with suppress(TimeoutError):
        async with asyncio.timeout(None) as limit:
            await step.arun("charge", charge)
    await step.arun("release", note, "release")
