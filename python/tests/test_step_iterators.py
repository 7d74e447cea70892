"""A step reads the iterator that its function returns, and saves a pydantic model without an annotation."""

import asyncio
import itertools
import sys
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Generator, Iterable, Iterator
from dataclasses import dataclass
from unittest.mock import AsyncMock, MagicMock
from uuid import UUID

import pydantic
import pytest
from conftest import both_type_checkers, check_types

import leasemq
from leasemq import step
from leasemq._stepvalues import codec_of_function, decode_saved, encode
from leasemq.testing import inline

ITEMS = [UUID(int=1), UUID(int=2)]


def run_job(function, is_async, options=None):
    """Calls the function as the steps "a" and "b", and returns their values in a replay."""
    app, values, options = leasemq.App(), [], options or step.options(retries=1)

    def job():
        values[:] = [options.run(name, function) for name in "ab"]
        step.sleep("replay", 1)

    async def async_job():
        values[:] = [await options.arun(name, function) for name in "ab"]
        await step.asleep("replay", 1)

    task = app.task(name="job", steps=True, retries=0)(async_job if is_async else job)
    with inline(app) as queue:
        sent = task.send()
        queue.drain()
        queue.drain(delayed=True)
        sent.wait()
    return values


class Source:
    """The first stream of each step breaks off."""

    def __init__(self):
        self.keys = []

    def items(self):
        yield ITEMS[0]
        self.keys.append(step.key())
        if self.keys.count(step.key()) == 1:
            raise ConnectionError
        yield ITEMS[1]

    def function(self, form, annotation):
        def generator():
            yield from self.items()

        async def async_generator():
            for item in self.items():
                yield item

        async def opens_async_generator():
            return async_generator()

        function = {
            "generator": generator,
            "map": lambda: map(lambda item: item, self.items()),  # noqa: C417
            "async generator": async_generator,
            "returned async generator": lambda: async_generator(),
            "awaited async generator": opens_async_generator,
        }[form]
        if annotation:
            function.__annotations__ = {"return": annotation}
        return function

    def check_each_step_had_two_tries(self):
        a, b = dict.fromkeys(self.keys)
        assert self.keys == [a, a, b, b]


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("form", ["generator", "map"])
@pytest.mark.parametrize(
    "annotation", [None, Iterator[UUID], Iterable[UUID], Generator[UUID], Iterator[UUID] | None, list[UUID]]
)
def test_an_iterator_runs_inside_its_step(is_async, form, annotation):
    source = Source()
    assert run_job(source.function(form, annotation), is_async) == [ITEMS, ITEMS]
    source.check_each_step_had_two_tries()


@pytest.mark.parametrize("form", ["async generator", "returned async generator", "awaited async generator"])
@pytest.mark.parametrize("annotation", [None, AsyncIterator[UUID], AsyncIterable[UUID], AsyncGenerator[UUID]])
def test_an_async_iterator_runs_inside_its_step(form, annotation):
    source = Source()
    assert run_job(source.function(form, annotation), is_async=True) == [ITEMS, ITEMS]
    source.check_each_step_had_two_tries()


@pytest.mark.parametrize("is_async", [False, True])
def test_a_generator_within_a_value_runs_inside_its_step(is_async):
    source = Source()

    def nested() -> dict[str, Iterable[UUID]]:
        return {"items": source.items()}

    assert run_job(nested, is_async) == [{"items": ITEMS}] * 2
    source.check_each_step_had_two_tries()


def test_run_refuses_an_async_generator_before_its_code_runs():
    source = Source()
    with pytest.raises(leasemq.Error, match=r"use await step\.arun"):
        run_job(source.function("async generator", None), is_async=False)
    assert source.keys == []


def test_the_timeout_of_a_step_cancels_its_async_generator():
    async def hangs() -> AsyncIterator[int]:
        yield 1
        await asyncio.Event().wait()

    with pytest.raises(leasemq.NotDone, match="timed out"):
        run_job(hangs, is_async=True, options=step.options(retries=0, timeout=0.01))


def test_an_endless_iterator_rejects_the_job():
    with pytest.raises(leasemq.Error, match="its iterator has over 131072 items"):
        run_job(lambda: itertools.count(), is_async=False)


def test_outside_a_job_a_generator_gives_a_list_too():
    assert step.run("a", lambda: (item for item in ITEMS)) == ITEMS


@dataclass
class Counter(Iterator[int]):
    count: int

    def __next__(self):
        return self.count


def test_a_dataclass_that_can_be_iterated_is_saved_by_its_fields():
    def start() -> Counter:
        return Counter(3)

    assert run_job(start, is_async=False) == [Counter(3)] * 2


class Answer(pydantic.BaseModel):
    id: UUID


def test_a_function_without_an_annotation_can_return_models():
    value = {"answers": [Answer(id=ITEMS[0])]}
    assert run_job(lambda: value, is_async=False) == [value, value]


def test_a_model_that_has_moved_is_read_only_with_an_annotation(monkeypatch):
    def annotated() -> Answer: ...

    answer, untyped, typed = Answer(id=ITEMS[0]), codec_of_function(lambda: None), codec_of_function(annotated)
    data = encode(untyped, answer)
    monkeypatch.delitem(sys.modules, __name__)
    with pytest.raises(ValueError, match=r"has not imported a model test_step_iterators\.Answer"):
        decode_saved(untyped, data)
    assert decode_saved(typed, data) == answer


def test_a_model_that_a_replay_could_not_find_needs_an_annotation():
    class Local(pydantic.BaseModel): ...

    with pytest.raises(leasemq.Error, match="no return annotation, which a Local needs"):
        run_job(lambda: Local(), is_async=False)


TYPED = """
    import json
    from collections.abc import AsyncIterator, Iterator
    from typing import Any, assert_type

    from leasemq import step

    def words(n: int) -> Iterator[str]:
        yield "a"

    async def async_words() -> AsyncIterator[str]:
        yield "a"

    async def opens() -> AsyncIterator[str]:
        return async_words()

    async def anything() -> Any: ...

    async def job() -> None:
        assert_type(step.run("a", words, 1), list[str])
        assert_type(step.options().run("a", words, 1), list[str])
        assert_type(await step.arun("a", words, 1), list[str])
        assert_type(await step.arun("a", async_words), list[str])
        assert_type(await step.options().arun("a", opens), list[str])
        print(step.run("a", json.loads, "{}")["key"], step.run("a", lambda: json.loads("{}"))["key"])
        print((await step.arun("a", anything))["key"], (await step.arun("a", json.loads, "{}"))["key"])
        step.run("a", words, "1")  # wrong
"""


@both_type_checkers
def test_type_checkers_know_that_an_iterator_gives_a_list(tmp_path, checker):
    check_types(tmp_path, checker, TYPED)


def test_a_mock_is_no_iterator():
    assert step.run("mail", send := MagicMock()) is send.return_value
    assert asyncio.run(step.arun("mail", send := AsyncMock())) is send.return_value
