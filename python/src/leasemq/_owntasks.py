"""The asyncio tasks that the code of one branch starts by itself, and their waits.

A task that has to pause is held instead of getting its exception at once, which would end its gather or TaskGroup. The
other tasks can then reach their own waits. A task that goes on past an unfinished wait could take another path in a
replay, so it pauses too. If it has evidently taken the first of several waits, the job is rejected instead.
"""

from __future__ import annotations

import asyncio
import itertools
import traceback
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary, ref

type Task = asyncio.Task[Any]

# It is set in the parents of a held task. The tasks that they start from then on inherit it.
_behind_held: ContextVar[OwnTasks | None] = ContextVar("leasemq_behind_held", default=None)


class Wait(NamedTuple):
    """A step that may suspend the job."""

    name: str
    is_for_children: bool
    loop: asyncio.AbstractEventLoop | None  # None stands for a thread


class _Member:
    """A task that has called a step, or the parent of one. Its times are those of OwnTasks._clock."""

    def __init__(self, task: Task, joined_at: int) -> None:
        self.task, self.joined_at = ref(task), joined_at
        self.below: set[_Member] = set()  # the tasks of which it is a parent
        self.is_in_step = self.is_held_by_own_step = False
        self.has_yielded = True  # since the end of its last step
        self.wait: Wait | None = None  # unfinished
        self.waited_at = {False: 0, True: 0}  # when its last wait returned, by is_for_children
        self.loses_with = {False: False, True: False}  # whether such a wait of this task would have lost a race

    def is_done(self) -> bool:
        return (task := self.task()) is None or task.done()

    def lost_wait(self) -> str:
        return self.wait.name if self.wait and self.loses_with[self.wait.is_for_children] else ""

    def note_yield(self) -> None:
        self.has_yielded = True


class OwnTasks:
    """The parents of a task are those that await it, directly or not, and the task of the branch's function."""

    def __init__(self) -> None:
        self.stop: Callable[[], BaseException] | None = None  # why tasks are held
        self._function: _Member | None = None
        self._members: WeakKeyDictionary[Task, _Member] = WeakKeyDictionary()  # all but _function
        self._clock = itertools.count(1)
        self._waits: dict[tuple[bool, object], dict[str, Wait]] = {}  # by is_for_children and loop
        self._cancelled_wait = ""

    def note_function(self, task: Task | None) -> None:
        self._function = _Member(task, 0) if task else None

    @property
    def has_any(self) -> bool:
        """Whether a task other than that of the branch's function has called a step."""
        return bool(self._members)

    def _member(self, task: Task) -> _Member:
        if self._function and task is self._function.task():
            return self._function
        if not (member := self._members.get(task)):
            member = self._members[task] = _Member(task, next(self._clock))
            self._find_parents(task)
        return member

    def _awaiters(self, task: Task) -> list[Task]:
        """Returns the tasks of this branch that are awaiting a task, directly or not."""
        function = self._function and self._function.task()
        found: list[Task] = []
        graphs = [asyncio.capture_call_graph(task, limit=0)] if task is not function else []
        while graphs and (graph := graphs.pop()):
            found += (outer.future for outer in graph.awaited_by if isinstance(outer.future, asyncio.Task))
            graphs += (outer for outer in graph.awaited_by if outer.future is not function)
        return found

    def _find_parents(self, task: Task) -> list[Task]:
        """The call graph forgets a parent that goes on, so this keeps what it shows now."""
        parents, function = self._awaiters(task), self._function and self._function.task()
        if function and function is not task and function.get_loop() is task.get_loop():
            parents.append(function)
        for parent in parents:
            self._member(parent).below.add(self._member(task))
        return parents

    def begin_step(self, task: Task) -> None:
        self._member(task).is_in_step = True

    def end_step(self, task: Task) -> None:
        member = self._member(task)
        member.is_in_step = False
        if member.below:
            member.has_yielded = False
            with suppress(RuntimeError):  # its event loop is closed
                task.get_loop().call_soon(member.note_yield)

    def begin_wait(self, wait: Wait, task: Task | None) -> str:
        """Returns the name of a wait that this one must not overlap, or "". Threads do not show whether they race."""
        for other in (next(iter(waits.values())) for waits in self._waits.values() if waits):
            if not (wait.is_for_children and other.is_for_children) and not (wait.loop and wait.loop is other.loop):
                return other.name
        self._waits.setdefault((wait.is_for_children, wait.loop), {})[wait.name] = wait
        if task:
            self._member(task).wait = wait
        return ""

    def end_wait(self, wait: Wait, task: Task | None, raised: type[BaseException] | None) -> None:
        del self._waits[wait.is_for_children, wait.loop][wait.name]
        if task:
            member = self._member(task)
            member.wait = None
            if not raised:
                member.waited_at[wait.is_for_children] = next(self._clock)
            elif raised is asyncio.CancelledError:
                self._cancelled_wait = self._cancelled_wait or wait.name

    def hold(self, task: Task, is_by_own_step: bool) -> str:
        """Notes that a task is held. Returns the name of its wait if that has lost a race, or ""."""
        member = self._member(task)
        member.is_held_by_own_step = is_by_own_step
        for parent in self._find_parents(task):
            try:
                parent.get_context().run(_behind_held.set, self)
            except RuntimeError:  # it shares the caller's context
                _behind_held.set(self)
        return member.lost_wait()

    def may_go_on(self, task: Task) -> bool:
        """Reports whether a task may begin a new step while others are held.

        A task in the background may never end, and neither may one that a held task will cancel after its wait.
        """
        if _behind_held.get() is self or not (awaiters := self._awaiters(task)):
            return False
        return not any(self._member(awaiter).is_held_by_own_step for awaiter in awaiters)

    def find_race(self, task: Task | None) -> str:
        """Precedes a step. Returns the name of a wait that has lost a race, or "".

        The caller has run a race if one of its tasks has waited and ended, and has left another behind. That needs an
        await outside of steps. Both tasks may await children, because the caller then pauses until all have ended.
        """
        if self._cancelled_wait or not task or not self._members:
            return self._cancelled_wait
        parent = self._member(task)
        if not parent.has_yielded or not (ended := {member for member in parent.below if member.is_done()}):
            return ""
        parent.below -= ended
        won_at = {kind: max(member.waited_at[kind] for member in ended) for kind in (False, True)}
        for member in parent.below:
            if member.is_in_step and member.joined_at < max(won_at.values()) and not self._will_join(task, member):
                member.loses_with[False] = True
                member.loses_with[True] |= member.joined_at < won_at[False]
        return next(filter(None, map(_Member.lost_wait, parent.below)), "")

    def _will_join(self, caller: Task, member: _Member) -> bool:
        """Reports whether the caller has a task in its TaskGroup. as_completed looks the same in the call graph."""
        if not (task := member.task()) or caller not in self._awaiters(task):
            return False
        variables = (value for frame, _ in traceback.walk_stack(None) for value in frame.f_locals.values())
        return any(type(value) is asyncio.TaskGroup for value in variables)

    def find_unfinished_wait(self) -> str:
        """Returns the name of a wait that the branch's function must not leave behind when it returns, or ""."""
        of_tasks = (waits for (is_for_children, loop), waits in self._waits.items() if loop and not is_for_children)
        return self._cancelled_wait or next(itertools.chain.from_iterable(of_tasks), "")


def race_text(wait: str) -> str:
    return (
        f"the job goes on although step {wait!r} has not ended: to wait for the first of several events, let each send"
        " the same signal, and use the timeout of that one wait as the timer"
    )


def overlap_text(first: str, second: str) -> str:
    return f"the steps {first!r} and {second!r} wait at the same time in the job's own threads: use step.parallel"
