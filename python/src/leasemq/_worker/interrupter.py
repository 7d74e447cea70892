"""Raises Cancelled in the code of a job that has ignored its cancel line, while the process goes on with other jobs.

PyThreadState_SetAsyncExc could strike anywhere: in a lock or a connection pool that other jobs share, in the middle of
a line to ``leasemq work``, or in the thread's next job. A callback of sys.monitoring runs in the job's own thread, and
knows where it is. It raises only in the application's code, and only where the ``finally`` and ``with`` blocks that
surround the blocking call still run. It never cuts such cleanup short, because the process keeps whatever that leaks.
Nothing is monitored while no job is interrupted.
"""

from __future__ import annotations

import asyncio
import dis
import sys
import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import pairwise
from types import CodeType, FrameType

from .._branches import current_task
from .._errors import Cancelled
from .._job import _in_event_loop
from . import errorplace
from .call import Attempt, running_handler

_EVENTS = sys.monitoring.events
_UNASSIGNED_TOOL_IDS = (4, 3)
_CALLS = frozenset(("CALL", "CALL_KW", "CALL_FUNCTION_EX", "FOR_ITER"))
_WITHOUT_EFFECT = frozenset(("POP_TOP", "STORE_FAST", "STORE_DEREF", "NOP"))
_OF_EXCEPT_OR_WITH = frozenset(("CHECK_EXC_MATCH", "CHECK_EG_MATCH", "WITH_EXCEPT_START"))
_UNINTERRUPTED = frozenset(("__enter__", "__exit__", "__aenter__", "__aexit__", "__del__"))


class _Points:
    """The offsets of the instructions of a function before which Cancelled may be raised."""

    def __init__(self, code: CodeType) -> None:
        bytecode = dis.Bytecode(code)
        instructions = list(bytecode)
        self._handlers = bytecode.exception_entries  # type: ignore[attr-defined]
        self.loops = {i.offset for i in instructions if i.opname == "JUMP_BACKWARD"}
        self.after_calls: set[int] = set()
        self.last_calls: set[int] = set()  # as in "try: return call()", where only the cleanup follows
        self.finally_lines = {*self._find_finally_lines(instructions)}
        for index, call in enumerate(instructions):
            may_end_finally = call.line_number in self.finally_lines and call.opname.startswith("STORE_")
            if call.opname in _CALLS or may_end_finally:
                if (point := self._point_after(instructions, index)) is not None:
                    self.after_calls.add(point)
                else:
                    self.last_calls.add(call.offset)

    def _find_finally_lines(self, instructions: list[dis.Instruction]) -> Iterator[int]:
        """The compiler writes a ``finally`` block once for each exit. The copy for exceptions is a handler."""
        handlers = {i.offset: [*self._handlers_of(i.offset)] for i in instructions}
        for start, first in pairwise(instructions):
            if start.opname == "PUSH_EXC_INFO" and first.opname != "POP_TOP":  # that begins a bare except
                own = handlers[start.offset][0]
                body = [i for i in instructions if own in handlers[i.offset] and start.offset not in handlers[i.offset]]
                if not any(i.opname in _OF_EXCEPT_OR_WITH and handlers[i.offset][0] == own for i in body):
                    yield from (i.line_number for i in body if i.line_number and i is not start)

    def _point_after(self, instructions: list[dis.Instruction], index: int) -> int | None:
        """Returns the latest point before the code has any effect. After ``lock.acquire()``, that is in the ``try``."""
        needed, point = set(self._handlers_of(instructions[index].offset)), None
        for instruction in instructions[index + 1 :]:
            if needed.issubset(self._handlers_of(instruction.offset)):
                point = instruction.offset
            if instruction.opname not in _WITHOUT_EFFECT:
                break
        return point

    def _handlers_of(self, offset: int) -> Iterator[int]:
        """Yields the handlers through which an exception passes, innermost first."""
        seen = set()
        while (entry := next((e for e in self._handlers if e.start <= offset < e.end), None)) and entry not in seen:
            seen.add(entry)
            yield (offset := entry.target)


@dataclass
class _Target:
    """A job that is being interrupted."""

    package: str  # see errorplace.is_application
    last_calls: dict[FrameType, int] = field(default_factory=dict)  # the frames that were in one, with its offset
    told: set[int] = field(default_factory=set)  # the threads that have got Cancelled

    def is_cleaning_up(self, frame: FrameType) -> bool:
        """Reports whether the running frame handles the cancellation, or belongs to the cleanup after a last call."""
        has_returned = (f in self.last_calls and self.last_calls[f] != f.f_lasti for f in _and_callers(frame))
        return _is_handling_cancellation() or any(has_returned)


class Interrupter:
    """Each thread of a job gets Cancelled once. If it swallows that, it gets another at each turn of a loop."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._tool: int | None = None
        self._targets: dict[Attempt, _Target] = {}
        self._points: dict[CodeType, _Points] = {}

    def add(self, attempt: Attempt) -> None:
        """Interrupts a job until it is removed. If other tools have taken all ids, the job only runs on."""
        with self._lock:
            if (tool := self._claim_tool()) is None:
                return
            target = self._targets[attempt] = _Target(errorplace.package_of(attempt.user_function()))
            # A global RAISE would crash CPython in a suspended greenlet, whose code it has not instrumented.
            sys.monitoring.set_events(tool, _EVENTS.PY_START)
            if len(self._targets) > 1:
                sys.monitoring.restart_events()  # a library of the earlier jobs may be this job's application
            call = attempt.call
            for frame in (*_frames_of_threads(), *(call.stack() if call else ())):
                if errorplace.is_application(frame, target.package):
                    if (code := frame.f_code) not in self._points:
                        self._points[code] = _Points(code)
                    if frame.f_lasti in self._points[code].last_calls:
                        target.last_calls[frame] = frame.f_lasti
                    sys.monitoring.set_local_events(tool, code, _EVENTS.INSTRUCTION | _EVENTS.RAISE)

    def remove(self, attempt: Attempt) -> None:
        if attempt not in self._targets:
            return
        with self._lock:
            self._targets.pop(attempt, None)
            if not self._targets and self._tool is not None:
                sys.monitoring.set_events(self._tool, _EVENTS.NO_EVENTS)
                for code in self._points:
                    sys.monitoring.set_local_events(self._tool, code, _EVENTS.NO_EVENTS)
                sys.monitoring.restart_events()
                self._points = {}

    def _claim_tool(self) -> int | None:
        if self._tool is None:
            self._tool = next((tool for tool in _UNASSIGNED_TOOL_IDS if sys.monitoring.get_tool(tool) is None), None)
            if self._tool is not None:
                sys.monitoring.use_tool_id(self._tool, "leasemq")
                sys.monitoring.register_callback(self._tool, _EVENTS.INSTRUCTION, self._on_instruction)
                sys.monitoring.register_callback(self._tool, _EVENTS.PY_START, self._on_start)
                sys.monitoring.register_callback(self._tool, _EVENTS.RAISE, self._on_raise)
        return self._tool

    def _on_instruction(self, code: CodeType, offset: int) -> object:
        if points := self._points.get(code):
            if offset not in points.after_calls and offset not in points.loops:
                return sys.monitoring.DISABLE
            self._interrupt(sys._getframe(1), again=offset in points.loops)
        return None

    def _on_start(self, code: CodeType, offset: int) -> object:
        """Stops a library that calls the application, as an agent calls its tools."""
        frame = sys._getframe(1)
        if not any(errorplace.is_application(frame, target.package) for target in self._targets.copy().values()):
            return sys.monitoring.DISABLE
        self._interrupt(frame)
        return None

    def _on_raise(self, code: CodeType, offset: int, error: BaseException) -> None:
        """Replaces the error of the blocking call, which the application might answer with another call."""
        if isinstance(error, Exception) and not isinstance(error, StopIteration | StopAsyncIteration):
            self._interrupt(sys._getframe(1))

    def _interrupt(self, frame: FrameType, *, again: bool = False) -> None:
        attempts, owner = running_handler.get()
        thread = threading.get_ident()
        for attempt in attempts:
            if not (target := self._targets.get(attempt)) or (thread in target.told and not again):
                continue
            if _in_event_loop() and owner not in (thread, current_task()):
                return  # a task that a job has started may serve other jobs too
            if not errorplace.is_application(frame, target.package) or target.is_cleaning_up(frame):
                continue
            if not any(map(self._must_finish, _and_callers(frame))):
                target.told.add(thread)
                attempt.noticed = True
                raise Cancelled(attempt.cause)

    def _must_finish(self, frame: FrameType) -> bool:
        """Reports whether a frame is in a ``finally`` block, or enters or leaves a context manager."""
        points = self._points.get(frame.f_code)
        return frame.f_code.co_name in _UNINTERRUPTED or bool(points and frame.f_lineno in points.finally_lines)


def _frames_of_threads() -> Iterator[FrameType]:
    for innermost in sys._current_frames().values():
        yield from _and_callers(innermost)


def _and_callers(frame: FrameType | None) -> Iterator[FrameType]:
    while frame:
        yield frame
        frame = frame.f_back


def _is_handling_cancellation() -> bool:
    error, seen = sys.exception(), set()
    while error is not None and id(error) not in seen:
        if isinstance(error, Cancelled | asyncio.CancelledError):
            return True
        seen.add(id(error))
        error = error.__context__
    return False
