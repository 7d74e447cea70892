"""Carries out a call of Admin on each shard, either blocking or in an event loop."""

from __future__ import annotations

import asyncio
import functools
import time
from collections.abc import Callable, Coroutine, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Concatenate

from .._errors import Error, Refused
from .._sender import tracking, wire
from .._sender.requestqueue import Request
from .._sender.sender import Sender
from .command import Command
from .results import Outputs


@dataclass(frozen=True, slots=True)
class Operation[T]:
    """All shards are asked at once, so one that is down delays no other. The first error is raised at the end."""

    senders: Mapping[str, Sender]
    """By the names of their shards."""
    command: Command
    read: Callable[[Outputs], T]
    pause_request: bytes = b""
    """The body of a CHANGE_LIMITS request that replaces the command, unless the broker runs version 0.12."""

    def run(self) -> T:
        if len(self.senders) <= 1:
            return self.read({shard: self._run_on(shard) for shard in self.senders})
        with ThreadPoolExecutor(len(self.senders)) as threads:
            outputs = {shard: threads.submit(self._run_on, shard) for shard in self.senders}
        return self.read({shard: output.result() for shard, output in outputs.items()})

    async def arun(self) -> T:
        outputs = await asyncio.gather(*map(self._arun_on, self.senders), return_exceptions=True)
        for output in outputs:
            if isinstance(output, BaseException):
                raise output
        return self.read(dict(zip(self.senders, outputs, strict=True)))

    def _run_on(self, shard: str) -> Any:
        sender = self.senders[shard]
        with _naming_shard(shard):
            if self.pause_request and sender._finish(self._pause(sender)):
                return None
            return self.command.run(sender)

    async def _arun_on(self, shard: str) -> Any:
        sender = self.senders[shard]
        with _naming_shard(shard):
            if self.pause_request:
                is_paused: bool = await sender._afinish(self._pause(sender))
                if is_paused:
                    return None
            return await self.command.arun(sender)

    def _pause(self, sender: Sender) -> tracking.Steps[bool]:
        """Yields whether the broker knows the request. A repetition only lets the pause begin later."""
        try:
            yield Request(wire.CHANGE_LIMITS, self.pause_request, time.monotonic() + sender._timeout)
        except Refused as error:
            if error.status != "UNSUPPORTED":
                raise
            yield False
        else:
            yield True


@contextmanager
def _naming_shard(shard: str) -> Iterator[None]:
    try:
        yield
    except Error as error:
        error.shard = shard
        raise


def blocking[S, **P, T](plan: Callable[Concatenate[S, P], Operation[T]]) -> Callable[Concatenate[S, P], T]:
    """Returns the blocking method for one that returns an Operation."""

    def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return plan(self, *args, **kwargs).run()

    _describe(call, plan, "")
    return call


def awaitable[S, **P, T](
    plan: Callable[Concatenate[S, P], Operation[T]],
) -> Callable[Concatenate[S, P], Coroutine[Any, Any, T]]:
    """Returns the asynchronous method for one that returns an Operation."""

    async def call(self: S, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await plan(self, *args, **kwargs).arun()

    _describe(call, plan, "a")
    return call


def _describe(call: Callable[..., object], plan: Callable[..., object], prefix: str) -> None:
    """Gives a method the docstring and the parameters of its plan, for help and for mocks."""
    functools.update_wrapper(call, plan)
    call.__name__ = prefix + plan.__name__.removeprefix("_")
    call.__qualname__ = plan.__qualname__.removesuffix(plan.__name__) + call.__name__
