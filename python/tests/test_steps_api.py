"""Steps outside a job, their types, and what only testing.inline does."""

import asyncio
import contextlib
import functools
import uuid
from dataclasses import astuple, dataclass, make_dataclass
from decimal import Decimal
from typing import TYPE_CHECKING

import pytest
from conftest import both_type_checkers, check_types

import leasemq
from leasemq import step
from leasemq._job import running_job
from leasemq.testing import inline

if TYPE_CHECKING:
    from fractions import Fraction


@dataclass
class Till:
    cents: int

    def total(self, unknown: "Fraction | None" = None) -> "Decimal":  # noqa: UP037
        return Decimal(self.cents) / 100

    def __call__(self) -> "set[int]":  # noqa: UP037
        return {self.cents}


def test_outside_a_job_run_calls_its_function_and_the_other_steps_raise():
    app = leasemq.App()

    @app.task(steps=True)
    def direct(waits: bool) -> Decimal:
        if waits:
            step.sleep("nap", "1d")
        return step.run("total", Till(250).total)

    assert direct(False) == asyncio.run(step.arun("total", Till(250).total)) == Decimal("2.5")
    with pytest.raises(leasemq.Error, match=r"step 'nap' needs a job.*testing\.inline"):
        direct(True)
    assert isinstance(step.run("id", uuid.uuid4), uuid.UUID)
    with pytest.raises(step.Failed, match="ZeroDivisionError"):
        step.run("divide", divmod, 1, 0)
    with pytest.raises(step.Failed, match="branch 'b'") as raised:
        step.parallel({"a": int, "b": lambda: step.run("divide", divmod, 1, 0)})
    assert raised.value.results == {"a": 0}
    with pytest.raises(TypeError, match="a batch handler cannot have steps"):
        app.batch_handler("t", group="g", size=2, steps=True)


def test_run_takes_any_callable_with_a_return_annotation():
    app, seen = leasemq.App(), []

    @app.task
    def other() -> tuple[int, bytes]:
        return 1, b"\xff"

    @app.task(steps=True)
    def job() -> None:
        functions = Till(250).total, Till(3), functools.partial(Till, 4), other
        seen.append([step.run(str(i), function) for i, function in enumerate(functions)])
        step.sleep("nap", "1d")

    with inline(app) as queue:
        job.send()
        queue.drain(delayed=True)
    assert seen == [[Decimal("2.5"), {3}, Till(4), (1, b"\xff")]] * 2


def test_keys_match_the_vector_of_the_go_package():
    token = running_job.set(leasemq.Job(b"", id="6553f100-0000000000000f80", group="tasks"))
    try:
        assert step.run("größe", step.key) == "de05d827-12a2-8121-846d-988922e84cb6"
    finally:
        running_job.reset(token)


def test_inline_raises_a_mistake_in_the_test():
    app = leasemq.App()

    @app.task(steps=True)
    def job() -> None:
        for _ in range(2):
            step.sleep("nap", 0)

    with inline(app) as queue, pytest.raises(leasemq.Error, match="number them in a loop"):
        job.send().wait()
    assert len(queue.dead) == 1


def test_inline_ends_sleeps_and_timeouts_on_request_and_shortest_first():
    app = leasemq.App()

    @app.task(steps=True)
    def child(nap: str) -> None:
        step.sleep("nap", nap)

    @app.task(steps=True)
    def parent() -> list[str]:
        naps = step.gather("naps", {n: child.message(n) for n in ("1w", "1m")}, timeout="1h", return_failures=True)
        step.sleep("last", "400d")
        return [type(value).__name__ for value in naps.values()]

    with inline(app) as queue:
        job = parent.send()
        with pytest.raises(leasemq.WaitTimeout, match=r"suspended at step 'naps'.*drain\(delayed=True\)"):
            job.wait()
        queue.drain(delayed=True)
        assert job.status().progress == "last"
        queue.drain(delayed=True)
        assert job.wait() == ["Timeout", "NoneType"]
        assert queue.sent(child) == [{"nap": "1w"}, {"nap": "1m"}]


def test_an_async_test_runs_steps_and_a_signal_drains_an_eager_queue():
    app = leasemq.App()

    @app.task(steps=True)
    def blocking() -> int:
        return step.wait("n", int)

    async def test():
        async with inline(app, eager=True):
            job = await blocking.asend()
            await job.asignal("n", 7)
            return (await job.astatus()).state, await job.await_result()

    assert asyncio.run(test()) == ("done", 7)


def test_inline_raises_the_error_of_a_step_unless_its_tries_are_stated():
    app = leasemq.App()

    @app.task(steps=True, retries=1)
    def job(has_options: bool) -> str:
        with contextlib.suppress(step.Failed):
            (step.options(retries=1) if has_options else step).run("divide", divmod, 1, 0)
        return "handled"

    with inline(app):
        assert job.send(True).wait() == "handled"
        with pytest.raises(ZeroDivisionError, match=r"only the last try of this step, as step\.Failed"):
            job.send(False).wait()


def test_a_step_has_25_tries_if_nothing_limits_them():
    app, tries = leasemq.App(), []
    app.configure_tasks(max_failures=-1)

    def charge() -> None:
        tries.append(leasemq.current_job().is_last_attempt)
        raise ValueError("declined")

    job = app.task(name="job", steps=True)(lambda: step.run("charge", charge))
    with inline(app, raise_errors=False), pytest.raises(leasemq.NotDone, match="declined"):
        job.send().wait()
    assert tries == [False] * 24 + [True]


@pytest.mark.parametrize(
    ("fields", "fits"), [(["price", "tax", "note"], True), (["price"], True), (["cents", "tax"], False)]
)
def test_a_saved_value_fits_only_if_fields_were_only_added_or_only_removed(fields, fits):
    app = leasemq.App()
    kinds = [make_dataclass("Item", [(name, int, 0) for name in names]) for names in (["price", "tax"], fields)]
    charged = []

    @app.task(steps=True)
    def job() -> None:
        def quote():
            return [kinds[0](500)]

        quote.__annotations__["return"] = list[kinds[0]]
        item = step.run("quote", quote)[0]
        del kinds[:-1]
        step.sleep("nap", "1d")
        charged.append(astuple(item)[0])

    with inline(app, raise_errors=False) as queue:
        sent = job.send()
        queue.drain(delayed=True)
        assert sent.status().state == ("done" if fits else "retrying")
    assert charged == [500] * fits


TYPED = """
    from typing_extensions import assert_type
    import leasemq
    from leasemq import step

    app = leasemq.App()

    def reserve(order: int) -> list[str]:
        return []

    async def fetch(url: str) -> bytes:
        return b""

    @app.task
    def charge(order: int) -> float:
        return 1

    @app.task(steps=True)
    async def checkout(order: int) -> None:
        children = {order: charge.message(order)}
        assert_type(step.run("a", reserve, order), list[str])
        assert_type(await step.arun("a", reserve, order=order), list[str])
        assert_type(await step.arun("a", fetch, "url"), bytes)
        assert_type(step.call("a", charge.message(order), timeout="1h"), float)
        assert_type(await step.acall("a", checkout.message(order)), None)
        assert_type(step.gather("a", children), dict[int, float])
        assert_type(await step.agather("a", children, return_failures=True), dict[int, float | step.Failed])
        assert_type(step.wait("a", list[int]), list[int])
        assert_type(step.wait("a", int, timeout="3d"), int | None)
        assert_type(await step.await_signal("a", int, timeout=3), int | None)
        assert_type(step.send("a", charge.message(order)), str)
        assert_type(checkout.job("id").signal("a", 1), bool)
        assert_type(step.options(retries=3).run("a", reserve, order), list[str])
        assert_type(await step.options(timeout="1m").arun("a", fetch, "url"), bytes)
        assert_type(step.parallel({order: lambda: step.run("a", reserve, order)}), dict[int, list[str]])
        assert_type(await step.aparallel({order: lambda: step.arun("a", fetch, "url")}), dict[int, bytes])
        step.parallel({order: step.run("a", reserve, order)})  # wrong
        step.options(retries=3).run("a", reserve, "7")  # wrong
        step.wait("a", int | str)
        step.run("a", reserve, "7")  # wrong
        await step.arun("a", fetch)  # wrong
        step.call("a", leasemq.Message(""))  # wrong
        step.gather("a", [charge.message(order)])  # wrong
        step.wait("a", int, timeout="3d").bit_length()  # wrong
"""


@both_type_checkers
def test_type_checkers_know_the_value_of_each_step(tmp_path, checker):
    check_types(tmp_path, checker, TYPED)
