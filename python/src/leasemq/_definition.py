"""What the senders and the workers of a task agree on: its name, its parameters and its options."""

from __future__ import annotations

import inspect
import json
import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from ._errors import Reject
from ._job import Job
from ._message import Duration, Priority, check_name, check_priority, milliseconds
from ._signature import signature_of

if TYPE_CHECKING:
    from ._codec import Codec

DEFAULT_TOPIC = "tasks"
_MAX_RETRIES = 253  # the broker counts up to 254 failures
_MAX_NAME_BYTES = 255
_MAIN_MODULES = ("__main__", "__mp_main__")
_MAX_UNIQUE_FOR_MS = 30 * 24 * 60 * 60 * 1000

type UniqueUntil = Literal["window", "started", "ended"]


@dataclass(frozen=True)
class UniqueRule:
    """How long a job holds its unique key. An empty field is not stated."""

    for_ms: int = 0
    until: str = ""

    @classmethod
    def parse(cls, unique_for: Duration | None, unique_until: UniqueUntil | None) -> UniqueRule | None:
        """Returns None if neither is stated. Raises TypeError or ValueError."""
        for_ms = 0 if unique_for is None else milliseconds("unique_for", unique_for)
        if unique_for is not None and not 0 < for_ms <= _MAX_UNIQUE_FOR_MS:
            raise ValueError(f"unique_for must be above 0 and at most 30 days, not {unique_for!r}")
        if unique_until not in (None, "window", "started", "ended"):
            raise ValueError(f"unique_until must be 'window', 'started' or 'ended', not {unique_until!r}")
        return cls(for_ms, unique_until or "") if for_ms or unique_until else None


class CannotRun(Exception):
    """This worker does not know a job's task or cannot decode its arguments. A newer worker perhaps can."""


class Definition:
    """A task. The constructor raises TypeError or ValueError if the function or an option is invalid."""

    timeout_ms: int | None = None
    every_ms: int | None = None
    has_steps = False
    step_retries: int | None = None
    unique_rule: UniqueRule | None = None

    def __init__(
        self,
        function: Callable[..., object],
        name: str | None,
        topic: str,
        priority: Priority,
        retries: int | None = None,
        cron: str | None = None,
        zone: str | None = None,
        skip_if_open: bool | None = None,
        remote: bool = False,
        timeout: Duration | None = None,
        steps: bool = False,
        step_retries: int | None = None,
        every: Duration | None = None,
        unique_rule: UniqueRule | None = None,
    ) -> None:
        if not inspect.isroutine(inspect.unwrap(function)):
            raise TypeError(f"a task must be a function, not {type(function).__name__}; pass options by keyword")
        self.function = function
        self.name = _default_name(function) if name is None else name
        self.topic, self.priority, self.retries = topic, priority, retries
        self.cron, self.zone, self.skip_if_open, self.remote = cron, zone, skip_if_open, remote
        self.has_steps = check_switch("steps", steps) or step_retries is not None
        self.step_retries, self.unique_rule = step_retries, unique_rule
        self.is_async = inspect.iscoroutinefunction(function)
        self._signature = signature_of(function)
        self._required = [p.name for p in self._signature.parameters.values() if p.default is p.empty]
        if every is not None:
            self.every_ms = milliseconds(f"{self}: every", every)
        self._check_function()
        self._check_options()
        self._check_schedule()
        if timeout is not None:
            self.timeout_ms = milliseconds(f"{self}: timeout", timeout)
            if not self.timeout_ms:
                raise ValueError(f"{self}: timeout must be above 0; for no limit, leave it out")
        try:
            self.load_codec()
        except TypeError as error:
            if not isinstance(error.__cause__, NameError):  # the module may define the name further down
                raise

    def __str__(self) -> str:
        return f"task {_quote(self.name)}"

    def _check_function(self) -> None:
        if inspect.isgeneratorfunction(self.function) or inspect.isasyncgenfunction(self.function):
            raise TypeError(f"{self} cannot be a generator: calling it would not run its code")
        scope = getattr(self.function, "__qualname__", "").rpartition(".")[0]
        if scope and not scope.endswith("<locals>") and next(iter(self._signature.parameters), "") in ("self", "cls"):
            raise TypeError(f"{self} cannot be a method, because a job has no instance or class; use a function")
        for parameter in self._signature.parameters.values():
            if parameter.kind not in (parameter.POSITIONAL_OR_KEYWORD, parameter.KEYWORD_ONLY):
                raise TypeError(
                    f"{self} cannot have the {parameter.kind.description} parameter {parameter.name}, because arguments"
                    " are sent by name; use an ordinary parameter, which can be a list or a dict"
                )

    def _check_options(self) -> None:
        name = self.name
        if not isinstance(name, str) or name.split() != [name] or len(name.encode()) > _MAX_NAME_BYTES:
            raise ValueError(f"a task's name must have 1 to {_MAX_NAME_BYTES} bytes and no white space, not {name!r}")
        check_name("topic", self.topic)
        check_priority(self.priority)
        if self.retries is not None:
            check_retries(self.retries, f"{self}: ")
        if self.step_retries is not None:
            check_retries(self.step_retries, f"{self}: step_")

    @property
    def has_schedule(self) -> bool:
        return self.cron is not None or self.every_ms is not None

    def _check_schedule(self) -> None:
        if self.cron is None and self.zone is not None:
            raise ValueError(f"{self}: zone needs cron")
        if not self.has_schedule:
            if self.skip_if_open is not None:
                raise ValueError(f"{self}: skip_if_open needs cron or every")
            return
        if self.every_ms is not None and self.cron is not None:
            raise ValueError(f"{self}: a schedule has either cron or every, not both")
        if self.every_ms is not None and (self.every_ms % 1000 or not self.every_ms):
            raise ValueError(f"{self}: every must be whole seconds, from 1 second to 365 days")
        if not isinstance(self.skip_if_open, bool | None):
            raise TypeError(f"{self}: skip_if_open must be True, False or None, not {self.skip_if_open!r}")
        if not isinstance(self.cron, str | None) or not isinstance(self.zone, str | None):
            raise TypeError(f'{self}: cron and zone must be strings, such as "30 2 * * *" and "Europe/Berlin"')
        check_name("schedule", self.name)
        if self._required:
            raise TypeError(f"{self}: a schedule sends no arguments, so {self._required[0]} needs a default")

    @cached_property
    def codec(self) -> Codec:
        try:
            from ._codec import Codec
        except ImportError as error:
            raise ImportError(f"tasks need pydantic; install leasemq with its extra [tasks]: {error}") from None
        optional = [name for name in self._signature.parameters if name not in self._required]
        try:
            return Codec(self.function, self._required, optional)
        except NameError as error:
            raise TypeError(
                f"{self}: its annotations must exist at run time, but {str(error).splitlines()[0]}"
            ) from error
        except TypeError as error:
            raise TypeError(f"{self}: {error}") from None

    def load_codec(self) -> None:
        """Raises TypeError unless all annotations are defined and have a JSON form."""
        _ = self.codec

    def is_copy_of(self, other: Definition) -> bool:
        """Reports whether both come from one file, which runs as a script and was also imported."""
        one, two = self.function, other.function
        once_as_script = (one.__module__ in _MAIN_MODULES) != (two.__module__ in _MAIN_MODULES)
        return once_as_script and _default_name(one) == _default_name(two)

    def encode_call(self, args: tuple[object, ...], kwargs: dict[str, object]) -> bytes:
        """Returns the body of a message. It omits defaults, so that an older worker can run the job."""
        codec = self.codec
        try:
            bound = self._signature.bind(*args, **kwargs)
            if self.remote:  # the other program does not know these defaults
                bound.apply_defaults()
            return codec.encode_arguments(dict(bound.arguments))
        except (TypeError, ValueError) as error:
            kind = TypeError if isinstance(error, TypeError) else ValueError
            raise kind(f"{self}: cannot send the arguments: {error}") from None

    def decode_call(self, body: bytes) -> dict[str, Any]:
        """Returns the arguments by name. Raises CannotRun."""
        try:
            return self.codec.decode_arguments(body.strip() or b"{}")
        except Exception as error:  # the application's validators can raise anything
            raise CannotRun(f"{self}: cannot decode the arguments: {error}") from None

    # A worker uses only the following methods, which the tasks of leasemq.django override.

    def bind(self, job: Job) -> Callable[[Job], object]:
        """Returns a handler that calls the task with the job's arguments. Raises CannotRun."""
        arguments = self.decode_call(job.body)
        return lambda _: self.function(**arguments)

    def stores_none(self) -> bool:
        """Reports whether None is stored as a result. An optional result must differ from one that has expired."""
        return self.codec.has_optional_result

    def encode_result(self, result: object) -> bytes:
        return self.codec.encode_result(result)

    def name_error(self, error: BaseException) -> str:
        """Returns the start of the stored error of an attempt, or "" for the usual one."""
        return ""


def bind(task: Definition | None, job: Job) -> Callable[[Job], object]:
    """Like Definition.bind, for a task that may be unknown. Raises Reject if no version of the task can run."""
    if task is None:
        raise CannotRun(f"unknown task {_quote(job.tag)}")
    try:
        return task.bind(job)
    except CannotRun:
        if _is_empty_or_object(job.body):
            raise
    raise Reject(f"{task}: cannot decode the arguments: they are not a JSON object")


def _is_empty_or_object(body: bytes) -> bool:
    try:
        return isinstance(json.loads(body.strip().decode() or "{}", parse_int=str), dict)
    except ValueError:
        return False
    except RecursionError:  # another parser may go deeper
        return body.lstrip().startswith(b"{")


def check_switch(name: str, value: bool) -> bool:
    if not isinstance(value, bool):
        raise TypeError(f"{name} must be True or False, not {value!r}")
    return value


def check_retries(retries: object, prefix: str = "") -> None:
    if type(retries) is not int or not 0 <= retries <= _MAX_RETRIES:
        raise ValueError(f"{prefix}retries must be an int between 0 and {_MAX_RETRIES}, not {retries!r}")


def _quote(name: str) -> str:
    return json.dumps(name, ensure_ascii=not name.isprintable())


def _default_name(function: Callable[..., object]) -> str:
    """Returns module.function. A script has the module name under which a worker would import it."""
    module = function.__module__
    if module in _MAIN_MODULES:
        script = vars(sys.modules[module]) | getattr(inspect.unwrap(function), "__globals__", {})
        if script.get("__spec__"):
            module = script["__spec__"].name
        elif script.get("__file__"):
            path = Path(script["__file__"]).absolute()
            module = path.stem
            while (path := path.parent).name and (path / "__init__.py").exists():
                module = f"{path.name}.{module}"
    return f"{module}.{function.__name__}"
