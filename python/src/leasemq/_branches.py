"""The branches of a job: those of step.parallel, and the tasks and threads that its code starts by itself."""

import asyncio
import sys
import threading
import traceback
from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from types import FrameType
from weakref import WeakKeyDictionary

from ._owntasks import OwnTasks

_attempt: ContextVar[object] = ContextVar("leasemq_attempt")  # tells the tasks of a job from those of others
# The attempt in which this task or thread has first called a step, and how many compensations had begun by then.
_first_call: ContextVar[tuple[object, int]] = ContextVar("leasemq_first_call", default=(None, 0))


class Branch:
    """The job's own code, or one branch of step.parallel. It includes the tasks and threads that this code starts."""

    def __init__(self, parent: Branch | None = None) -> None:
        self.parent = parent
        self.stop: Callable[[], BaseException] | None = None  # makes the exception that its further steps raise
        self.unhandled: set[str] = set()  # the steps whose failure it has got, and that no step has followed
        self.tasks = OwnTasks()

    def and_ancestors(self) -> Iterator[Branch]:
        yield self
        if self.parent:
            yield from self.parent.and_ancestors()


class OwnBranches:
    """Finds the uses of a job's own tasks and threads that cannot be right. Any thread may use it."""

    def __init__(self, tasks_of_root: OwnTasks) -> None:
        self._tasks_of_root = tasks_of_root
        self._lock = threading.Lock()
        self._root: object = None
        self._failures: list[BaseException] = []  # raised outside the job's function, and not yet compensated for
        self._num_compensations = 0
        # The tasks that existed at a failure, and how many compensations had begun by then.
        self._earlier_tasks: WeakKeyDictionary[object, int] = WeakKeyDictionary()
        # The tasks at any failure, and whether a task has raised it. A bare gather then leaves the others behind.
        self._tasks_beside: dict[asyncio.Task[object], bool] = {}
        self._is_cut_short = False
        self.cancelled = ""  # names a step that the job's code has cancelled

    def note_root(self) -> None:
        """Is called by the task or thread that runs the job's function."""
        self._root = _caller()
        self._tasks_of_root.note_function(current_task())
        _attempt.set(self)

    def is_root(self) -> bool:
        return _caller() == self._root

    def note_failure(self, failed: BaseException) -> None:
        tasks = [t for t in asyncio.all_tasks() if t.get_context().get(_attempt) is self] if current_task() else []
        is_root = self.is_root()
        with self._lock:
            for task in tasks:
                if task is not self._root:
                    self._tasks_beside[task] = self._tasks_beside.get(task) or not is_root
            if is_root:
                return
            self._failures.append(failed)
            for task in tasks:
                self._earlier_tasks.setdefault(task, self._num_compensations)
        if failing := current_task():  # its TaskGroup cancels the task that has the group, and takes that back later
            failing.add_done_callback(lambda _: self._note_cut(any(task.cancelling() for task in tasks)))
        else:
            self._note_cut(True)  # nothing shows whether a thread pool drops its queued calls, as its map does

    def _note_cut(self, is_cut_short: bool) -> None:
        self._is_cut_short |= is_cut_short

    def may_have_cut_short(self) -> bool:
        """Reports whether a failure may have kept another task or thread from its steps, until now."""
        with self._lock:
            return self._is_cut_short or any(
                task.cancelling() or task.cancelled() or (must_end and not task.done())
                for task, must_end in self._tasks_beside.items()
            )

    def refusal(self, are_others_in_steps: Callable[[], bool]) -> str:
        """Returns why the caller must not begin a step, or ""."""
        if self.cancelled:
            return (
                f"the job has cancelled {self.cancelled}, which a replay would run again: use step.parallel, or"
                " the step's timeout"
            )
        is_root, (attempt, num_earlier) = self.is_root(), _first_call.get()
        with self._lock:
            if (task := current_task()) and task in self._earlier_tasks:
                attempt, num_earlier = self, self._earlier_tasks[task]
            if attempt is self and not is_root:
                is_racing = num_earlier < self._num_compensations
            else:
                is_racing = self._begins_compensation(is_root) and are_others_in_steps()
                if not is_root:
                    _first_call.set((self, self._num_compensations))
        return "the job compensates for one branch while another goes on: use step.parallel" if is_racing else ""

    def _begins_compensation(self, is_root: bool) -> bool:
        """Reports whether the job's function has caught the failure of a task or thread since the last such report."""
        if not self._failures:
            return False
        frames = {frame for frame, _ in traceback.walk_stack(None)} if is_root else _frames_of(self._root)
        handled = [*causes_of(sys.exception())] if is_root else []
        # A traceback begins at the frame that has caught its exception.
        if not any(e in handled or (e.__traceback__ and e.__traceback__.tb_frame in frames) for e in self._failures):
            return False
        self._failures.clear()
        self._num_compensations += 1
        return True

    def release(self) -> None:
        self._root, self._failures, self._tasks_beside = None, [], {}


def causes_of(error: BaseException | None) -> Iterator[BaseException]:
    """Yields an exception, those that it comes from, and the members of groups."""
    seen, errors = set(), [error]
    while errors:
        if (error := errors.pop()) is not None and id(error) not in seen:
            seen.add(id(error))
            yield error
            errors += [error.__context__, error.__cause__]
            errors += reversed(error.exceptions) if isinstance(error, BaseExceptionGroup) else ()


def _frames_of(task: object) -> set[FrameType]:
    """Returns the frames of a task that is waiting. Those of another thread cannot be read."""
    graph = asyncio.capture_call_graph(task) if isinstance(task, asyncio.Task) else None
    return {entry.frame for entry in graph.call_stack} if graph else set()


def current_task() -> asyncio.Task[object] | None:
    with suppress(RuntimeError):  # no event loop is running
        return asyncio.current_task()
    return None


def _caller() -> object:
    return current_task() or threading.get_ident()  # gevent makes this the greenlet's
