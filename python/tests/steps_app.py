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
from pathlib import Path

import leasemq
from leasemq import current_job, step

app = leasemq.App()
app.configure_tasks(concurrency=4, back_off="none")
app.configure_tasks("single", concurrency=1)

SHORT = 0.2
READERS = {}
"""An event for each job, which outlasts its attempts."""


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


@app.task(steps=True, retries=0)
def tries_again_at_once() -> int:
    def flaky() -> int:
        if note("flaky") == 1:
            raise FrozenError
        return 1

    with suppress(FrozenError):
        step.run("flaky", flaky)
    return step.run("flaky", flaky)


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


@app.task(steps=True, retries=2)
def releases_on_last_attempt(logs: bool) -> None:
    try:
        step.run("charge", fails, "charge", 3)
    except Exception:
        if current_job().is_last_attempt:
            step.run("release", note, "release")
        elif logs:
            step.run(f"log {current_job().attempt}", note, "log")
        raise
    step.run("ship", note, "ship")


class Declined(Exception):
    def __init__(self, card: int, why: str) -> None:
        super().__init__(f"card {card}: {why}")


def charge(failures: int) -> None:
    note(f"key {step.key()}")
    if note("charge") <= failures:
        raise Declined(7, "declined")


@app.task(steps=True)
def compensates_a_plain_step() -> str:
    try:
        step.run("charge", charge, 1)
    except Declined as error:
        note(f"{error}; Failed: {isinstance(error, step.Failed)}")
        step.run("release", note, "release")
        step.sleep("nap", SHORT)
        return "released"
    return "shipped"


@app.task(steps=True)
async def compensates_after_its_branches() -> str:
    (error,) = await asyncio.gather(step.arun("charge", charge, 1), return_exceptions=True)
    if isinstance(error, Declined):
        await step.arun("release", note, "release")
    await step.asleep("nap", SHORT)
    return "released" if error else "shipped"


@app.task(steps=True)
def charges_in_a_loop() -> int:
    for n in range(9):
        with suppress(Declined):
            step.run("charge", charge, 3)
            break
        if n:
            step.sleep(f"back-off {n}", SHORT)
    step.sleep("nap", SHORT)
    return n


@app.task(steps=True, retries=1)
async def fails_beside_an_unrelated_branch() -> None:
    has_failed = asyncio.Event()

    async def pay() -> None:
        try:
            await step.arun("charge", charge, 1)
        finally:
            has_failed.set()

    async def pack() -> None:
        await has_failed.wait()
        await step.arun("pack", note, "pack")

    for error in filter(None, await asyncio.gather(pay(), pack(), return_exceptions=True)):
        raise error


@app.task(steps=True, retries=1)
async def fails_in_a_task_that_it_awaits_later(shape: str) -> None:
    has_failed, has_mailed = asyncio.Event(), asyncio.Event()

    async def pay() -> None:
        try:
            await step.arun("charge", charge, 1)
        finally:
            has_failed.set()
            if shape == "cleanup":
                await has_mailed.wait()

    async def nest() -> None:
        await asyncio.gather(pay())

    task = asyncio.create_task(nest() if shape == "nested" else pay())
    await has_failed.wait()
    await asyncio.sleep(SHORT)
    await step.arun("mail", note, "mail")
    has_mailed.set()
    await task


@app.task(steps=True, retries=1)
async def fails_while_a_task_is_between_steps() -> None:
    has_failed = asyncio.Event()

    async def pack() -> None:
        await has_failed.wait()
        await step.arun("pack", note, "pack")

    task = asyncio.create_task(pack())
    try:
        await step.arun("charge", charge, 1)
    finally:
        has_failed.set()
        await task


@app.task(steps=True)
async def compensates_a_task_that_failed_during_a_step(shape: str) -> str:
    has_ended, errors = asyncio.Event(), []

    async def pay() -> None:
        try:
            await step.arun("charge", charge, 1)
        except Declined as error:
            errors.append(error)
            if shape != "pool":
                raise
        finally:
            has_ended.set()
        if shape == "pool":
            await asyncio.Event().wait()

    task = asyncio.create_task(pay())
    await step.arun("reserve", has_ended.wait)
    await (has_ended.wait() if shape == "pool" else asyncio.gather(task, return_exceptions=True))
    if errors:
        release = step.arun("release", note, "release")
        await (asyncio.gather(release) if shape == "new task" else release)
    task.cancel()
    if note("end") == 1:
        raise ConnectionError("the attempt fails after its compensation")
    return "released" if errors else "shipped"


@app.task(steps=True, retries=1)
def fails_in_a_thread(compensates: bool) -> str:
    has_begun = threading.Event()

    def pay() -> None:
        has_begun.set()
        charge(1)

    with ThreadPoolExecutor() as pool:
        paying = pool.submit(contextvars.copy_context().run, step.run, "charge", pay)
        step.run("reserve", lambda: has_begun.wait() and time.sleep(SHORT))
        step.run("mail", note, "mail")
    if compensates and paying.exception():
        step.run("release", note, "release")
        step.sleep("nap", SHORT)
        return "released"
    paying.result()
    return "shipped"


@app.task(steps=True)
def resumes_without_a_saved_failure() -> None:
    if note("start") > 1:  # the first attempt stores what 0.10 did
        try:
            step.run("charge", charge, 9)
        except Declined as error:
            assert not isinstance(error, step.Failed)
    step.sleep("one", SHORT)
    step.sleep("two", SHORT)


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
async def fails_beside_a_paid_step(saves_failure: bool) -> list[object]:
    async def paid() -> int:
        runs = note("paid")
        await asyncio.sleep(SHORT)
        return runs

    run = step.options(retries=2).arun if saves_failure else step.arun
    return await asyncio.gather(run("flaky", fails, "flaky", 2), step.arun("paid", paid))


async def takes(seconds: float, event: str) -> None:
    note(event)
    await asyncio.sleep(seconds)


async def in_task_group(*branches):
    try:
        async with asyncio.TaskGroup() as group:
            for branch in branches:
                group.create_task(branch)
    except Exception as errors:
        raise errors.exceptions[0] from None


async def beside(branch, own):
    task = asyncio.create_task(branch)
    try:
        await own
        await task
    finally:
        task.cancel()


JOINS = {
    "create_task": beside,
    "gather": asyncio.gather,
    "nested": lambda *branches: asyncio.wait_for(asyncio.gather(*map(asyncio.gather, branches)), 60),
    "TaskGroup": in_task_group,
    "independent": lambda *branches: asyncio.gather(*branches, return_exceptions=True),
}


@app.task(step_retries=0)
async def packs_beside_a_charge(join: str, releases_in_branch: bool) -> list[str]:
    done, has_charged = [], asyncio.Event()

    async def pack() -> None:
        await has_charged.wait()
        await takes(SHORT, "pack")

    async def charge() -> None:
        has_charged.set()
        raise ValueError("declined")

    async def fulfil() -> None:
        await step.arun("pack", pack)
        done.append("pack")
        await step.arun("ship", note, "ship")
        done.append("ship")

    async def pay() -> None:
        await asyncio.sleep(SHORT / 4)  # a replay reaches "ship" first
        try:
            await step.arun("charge", charge)
        except step.Failed:
            if releases_in_branch:
                await step.arun("release", takes, SHORT, "release")
            raise

    try:
        await JOINS[join](fulfil(), pay())
    except step.Failed:
        note(f"undo {done}")
        if not releases_in_branch:
            await step.arun("release", takes, SHORT, "release")
    await step.asleep("nap", SHORT / 4)
    return done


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


@app.task(step_retries=0)
async def handles_failures_as_they_come() -> int:
    slots, shipped = asyncio.Semaphore(2), 0

    async def order(n: int) -> int:
        async with slots:
            await step.arun(f"charge {n}", fails, f"charge {n}", n % 2)
            return await step.arun(f"ship {n}", note, f"ship {n}")

    for n, task in enumerate([asyncio.ensure_future(order(n)) for n in range(5)]):
        try:
            shipped += await task
        except step.Failed:
            await step.arun(f"log {n}", note, "log")
    return shipped


@app.task(step_retries=0)
async def replays_a_slow_branch() -> list[int]:
    done, has_begun = [], asyncio.Event()

    async def pack() -> int:
        has_begun.set()
        return note("pack")

    async def charge() -> None:
        await has_begun.wait()
        raise ValueError("declined")

    async def fulfil() -> None:
        await asyncio.sleep(SHORT / 10)  # a replay reaches "charge" first
        done.append(await step.arun("pack", pack))

    with suppress(step.Failed):
        await asyncio.gather(fulfil(), step.arun("charge", charge))
    to_undo = done.copy()
    await step.asleep("nap", SHORT / 4)
    return to_undo


@app.task(step_retries=1)
async def asks_beside_its_wait() -> None:
    async def ask() -> None:
        await asyncio.sleep(SHORT / 4)
        fails("ask", 1)

    await asyncio.gather(step.await_signal("approved", str), step.arun("ask", ask))


@app.task(steps=True, retries=1)
async def fails_in_a_task_group() -> None:
    has_begun = threading.Event()
    is_read = READERS.setdefault(current_job().id, threading.Event())

    def feed() -> None:
        has_begun.set()
        note(f"was read: {is_read.wait(20)}")

    async def afeed() -> None:
        await asyncio.to_thread(feed)

    def read() -> None:
        has_begun.wait(20)
        fails("read", 1)
        is_read.set()

    await in_task_group(step.arun("feed", afeed), step.arun("read", read))


@app.task(steps=True, retries=1)
async def fails_beside_a_thread() -> None:
    has_begun, has_failed = threading.Event(), threading.Event()
    is_retried = READERS.setdefault(current_job().id, threading.Event())

    def charge() -> None:
        has_begun.set()
        if note("charge") == 1:
            note(f"saw the failure: {has_failed.wait(20)}")
            note(f"ran beside its retry: {is_retried.wait(1)}")
        is_retried.set()

    def mail() -> None:
        has_begun.wait(20)
        fails("mail", 1)

    try:
        await in_task_group(step.arun("charge", charge), step.arun("mail", mail))
    finally:
        has_failed.set()


@app.task(steps=True, retries=1)
async def fetches_pages() -> list[int]:
    """In each attempt, a new page fails before the previous one is saved."""
    slots, has_ended = asyncio.Semaphore(2), asyncio.Event()

    async def fetch(page: int) -> int:
        if page:
            fails(f"page {page}", 1)
        if page < 4:
            await has_ended.wait()
        has_ended.set()
        return page

    async def branch(page: int) -> int:
        await slots.acquire()
        value = await step.arun(f"page {page}", fetch, page)
        slots.release()
        return value

    try:
        return await asyncio.gather(*map(branch, range(5)))
    finally:
        has_ended.set()


@app.task(steps=True, retries=0)
async def chats_after_an_ignored_failure() -> str:
    beginning = step.arun("profile", note, "profile"), step.arun("optional", fails, "optional", 9)
    await asyncio.wait_for(asyncio.gather(*beginning, return_exceptions=True), 20)
    return await step.await_signal("turn", str)


@app.task(step_retries=1)
def undoes_a_late_booking_after_a_blocking_step() -> str:
    step.run("load", note, "load")
    return asyncio.run(undoes_a_late_booking("gather"))


@app.task(step_retries=1)
async def undoes_a_late_booking(join: str) -> str:
    is_booked = asyncio.Event()

    async def book() -> None:
        await asyncio.sleep(SHORT)
        await step.arun("hotel", str, "too long to be listed" * 100)
        is_booked.set()

    async def charge() -> None:
        await is_booked.wait()
        raise leasemq.Reject("declined")

    with suppress(step.Failed):
        await JOINS[join](book(), step.arun("charge", charge))
    return await step.arun("undo", fails, "undo", 1) if is_booked.is_set() else "nothing to undo"


@app.task(step_retries=0)
async def gathers_a_shared_task(join: str) -> str:
    is_loaded = asyncio.Event()
    shared = asyncio.create_task(is_loaded.wait())  # as a cache does for the first job that needs it

    async def ship() -> None:
        await shared
        await JOINS[join](step.arun("ship", note, "ship"))

    shipping = asyncio.create_task(ship())
    with suppress(step.Failed):
        await asyncio.gather(
            shared, asyncio.wait_for(shared, 60), ship(), shipping, step.arun("charge", fails, "charge", 1)
        )
    await step.arun("release", note, "release")
    is_loaded.set()
    await asyncio.wait([shared, shipping])
    return "cancelled" if shared.cancelled() else "loaded"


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
    "wait at the same time": lambda: asyncio.gather(step.asleep("a", "1h"), step.await_signal("b", int)),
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


class ApiError(Exception):
    status = 0

    def __init__(self) -> None:
        self.status, self.id, self.response = 404, "request-1", object()


class FinalError(ValueError):
    def __init_subclass__(cls) -> None:
        raise TypeError("like pydantic's ValidationError, this class is final")


def throw(kind: type[Exception]) -> None:
    raise kind


@app.task(steps=True)
def inspects_failures(reads_response: bool) -> list:
    seen = []
    try:
        step.run("remove", os.remove, "no such file")
    except OSError as error:
        seen.append(error.errno)
    try:
        step.run("validate", throw, FinalError)
    except ValueError:
        seen.append("invalid")
    try:
        step.run("get", throw, ApiError)
    except ApiError as error:
        seen += [error.status, error.id, reads_response and hasattr(error, "response")]
    step.sleep("nap", SHORT)
    return seen
