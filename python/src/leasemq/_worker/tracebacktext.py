"""The text of an exception's traceback, at a cost that a worker can afford while all of its jobs fail.

Most of the time of ``traceback.format_exception`` goes into the frames, whose source it reads and parses. The failures
of an outage have the same few stacks, so the text of each stack is kept. The exceptions themselves are formatted each
time.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Iterator
from types import TracebackType

_MAX_STACKS = 256

type _Place = tuple[str, str, int, int]  # file, function, line and instruction; a frame would keep its variables alive


class _FormattedStack(traceback.StackSummary):
    """A stack that is formatted only once."""

    def __init__(self, first: TracebackType | None) -> None:
        super().__init__(traceback.extract_tb(first))
        self._text = "".join(super().format())

    def format(self, **_: object) -> list[str]:
        return [self._text]


_stacks: dict[tuple[_Place, ...], _FormattedStack] = {}


def format_from(error: BaseException, first: TracebackType | None) -> str:
    """Returns what ``traceback.format_exception`` does for an error whose traceback begins at ``first``."""
    whole = traceback.TracebackException(type(error), error, first, limit=0, compact=True)
    parts = [(whole, error, first)]
    while parts:
        part, exception, entry = parts.pop()
        part.stack = _stack_from(entry)
        related = [(part.__cause__, exception.__cause__), (part.__context__, exception.__context__)]
        if part.exceptions and isinstance(exception, BaseExceptionGroup):
            related += zip(part.exceptions, exception.exceptions, strict=True)
        parts += [(p, e, e.__traceback__) for p, e in related if p is not None and e is not None]
    return "".join(whole.format()).removesuffix("\n")


def _stack_from(first: TracebackType | None) -> _FormattedStack:
    places, entry = [], first
    while entry:
        code = entry.tb_frame.f_code
        places.append((code.co_filename, code.co_name, entry.tb_lineno, entry.tb_lasti))
        entry = entry.tb_next
    key = tuple(places)
    if (stack := _stacks.get(key)) is None:
        if len(_stacks) >= _MAX_STACKS:
            _stacks.clear()
        stack = _stacks[key] = _FormattedStack(first)
    return stack


def is_logged_plainly(log: logging.Logger) -> bool:
    """Reports whether all handlers would print the usual text of a traceback, so that a record may bring that text.

    A formatter prints a record's ``exc_text`` as it is. That would bypass an application's own code, which may redact
    or omit tracebacks.
    """
    return not log.filters and all(
        type(handler) in (logging.StreamHandler, logging.FileHandler)
        and not handler.filters
        and (handler.formatter is None or type(handler.formatter) is logging.Formatter)
        for handler in _handlers_of(log)
    )


def _handlers_of(log: logging.Logger) -> Iterator[logging.Handler]:
    yield from log.handlers
    if log.propagate and log.parent:
        yield from _handlers_of(log.parent)
