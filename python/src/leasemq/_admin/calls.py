"""The calls of Admin. Each converts its arguments into an Operation."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, TypedDict, Unpack

from .. import _settings
from .._definition import check_switch
from .._job import Job, running_job
from .._message import Duration, Message, check_name, delay_milliseconds, milliseconds, to_bytes
from .._sender import jobwire, wire
from .._sender.sender import Sender
from .._task import TaskMessage
from . import results
from .command import Command
from .operation import Operation, awaitable, blocking
from .results import Backlog, DeadJob, Outputs

_PRIORITY_PROPERTY = "leasemq-priority"


class DeadFilter(TypedDict, total=False):
    """Selects the dead jobs that meet all conditions. None and "" are refused, since they would select more jobs."""

    id: str
    topic: str
    tag: str
    key: str
    error: str
    older_than: Duration
    newer_than: Duration


class Admin:
    """Administers the broker of an App or Sender, with its address, login, TLS, timeout and shards.

    Each method has an asynchronous form whose name begins with "a", and applies to all shards. All calls but timed
    pauses run the leasemq binary. They raise Refused, Unavailable, OutcomeUnknown, BinaryNotFound or another Error, and
    can then be repeated. In testing.inline, a timed pause is only recorded, and the other calls raise Error.
    """

    def __init__(self, sender: Sender) -> None:
        if not isinstance(sender, Sender):
            raise TypeError(f"Admin takes an App or a Sender, not {type(sender).__name__}")
        self._sender = sender

    def _pause_group(self, group: str | None = None, *, duration: Duration | Literal["forever"]) -> Operation[None]:
        """Starts no job of a group for ``duration``. Leased jobs continue. The default is the running job's group.

        A timed pause never shortens another pause, and does nothing unless it is positive. The right to consume in the
        group suffices for up to 24 hours. A pause "forever" lasts until resume_group.
        """
        group = _running_job("pause_group needs a group").group if group is None else group
        return self._pause("group pause", [_name("group", group)], {}, duration)

    pause_group, apause_group = blocking(_pause_group), awaitable(_pause_group)

    def _pause_key(
        self, group: str | None = None, key: str | None = None, *, duration: Duration | Literal["forever"]
    ) -> Operation[None]:
        """Like pause_group, for one order key. The defaults are the group and the order key of the running job."""
        if group is None:
            job = _running_job("pause_key needs a group and a key")
            if key is None and not job.order_key:
                raise ValueError("the running job has no order key; send it with one, or use pause_group")
            group, key = job.group, job.order_key if key is None else key
        elif key is None:
            raise TypeError("with a group, pause_key also needs a key; for a key of the running job's group, use key=")
        return self._pause("group key", _group_and_key(group, key), {"pause": "true"}, duration)

    pause_key, apause_key = blocking(_pause_key), awaitable(_pause_key)

    def _resume_group(self, group: str) -> Operation[None]:
        """Ends the pause of a group. Its paused keys stay paused."""
        return self._on_each_shard(Command("group resume", [_name("group", group)]), _ignore)

    resume_group, aresume_group = blocking(_resume_group), awaitable(_resume_group)

    def _resume_key(self, group: str, key: str) -> Operation[None]:
        """Ends the pause of an order key, and keeps its limits."""
        return self._on_each_shard(Command("group key", _group_and_key(group, key), {"resume": "true"}), _ignore)

    resume_key, aresume_key = blocking(_resume_key), awaitable(_resume_key)

    def _set_key_limits(
        self,
        group: str,
        key: str,
        *,
        running: int | None = None,
        rate: str | Literal[-1] | None = None,
        budget: str | Literal[-1] | None = None,
    ) -> Operation[None]:
        """Sets limits of one order key, which override its group's. An omitted limit stays as it is, as does a pause.

        ``running`` is the maximum number of leased jobs, ``rate`` that of starts, as in "100/m", and ``budget`` that of
        booked units, as in "90000/m". -1 means no limit.
        """
        flags = {}
        if running is not None:
            if type(running) is not int or not running:
                raise ValueError(f"running must be a positive int or -1, not {running!r}; pause_key pauses a key")
            flags["running"] = str(running)
        if rate is not None:
            flags["rate"] = _rate("rate", rate)
        if budget is not None:
            flags["budget"] = _rate("budget", budget)
        if not flags:
            raise TypeError("set_key_limits needs a limit; clear_key_limits removes the limits")
        command = Command("group key", _group_and_key(group, key), flags | {"keep-pause": "true"})
        return self._on_each_shard(command, _ignore)

    set_key_limits, aset_key_limits = blocking(_set_key_limits), awaitable(_set_key_limits)

    def _clear_key_limits(self, group: str, key: str) -> Operation[None]:
        """Removes an order key's own limits, so that those of its group apply again, and ends its pause."""
        return self._on_each_shard(Command("group key", _group_and_key(group, key), {"clear": "true"}), _ignore)

    clear_key_limits, aclear_key_limits = blocking(_clear_key_limits), awaitable(_clear_key_limits)

    def _backlog(self, group: str) -> Operation[Backlog]:
        """Returns the number of a group's jobs in each state."""
        command = Command("group show", [_name("group", group)], only_reads=True)
        return self._on_each_shard(command, results.read_backlog)

    backlog, abacklog = blocking(_backlog), awaitable(_backlog)

    def _dead_jobs(
        self, group: str, *, limit: int | None = None, **where: Unpack[DeadFilter]
    ) -> Operation[list[DeadJob]]:
        """Returns the dead jobs of a group, or at most ``limit`` of them.

        The filters are ``id``, ``topic``, ``tag``, ``key``, ``error``, which is a part of the last error, and
        ``older_than`` and ``newer_than``, which count from the job's death. The tag of a task is its name.
        """
        flags = self._select_dead(group, where) | {"all": "true"}
        if limit is not None:
            if type(limit) is not int or limit < 1:
                raise ValueError(f"limit must be a positive int or None, not {limit!r}")
            flags["max"] = str(limit)
        command = Command("dlq list", flags=flags, only_reads=True)
        return self._on_each_shard(command, lambda outputs: results.read_dead_jobs(outputs)[:limit])

    dead_jobs, adead_jobs = blocking(_dead_jobs), awaitable(_dead_jobs)

    def _retry_dead(self, group: str, *, everything: bool = False, **where: Unpack[DeadFilter]) -> Operation[int]:
        """Delivers dead jobs again, and returns their number. It needs a filter of dead_jobs, or ``everything``."""
        return self._change_dead("dlq retry", group, everything, where)

    retry_dead, aretry_dead = blocking(_retry_dead), awaitable(_retry_dead)

    def _drop_dead(self, group: str, *, everything: bool = False, **where: Unpack[DeadFilter]) -> Operation[int]:
        """Discards dead jobs for good, and returns their number. It needs a filter of dead_jobs, or ``everything``."""
        return self._change_dead("dlq drop", group, everything, where)

    drop_dead, adrop_dead = blocking(_drop_dead), awaitable(_drop_dead)

    def _put_schedule(
        self,
        name: str,
        message: object,
        *,
        topic: str | None = None,
        cron: str | None = None,
        zone: str | None = None,
        every: Duration | None = None,
        skip_if_open: bool = False,
    ) -> Operation[None]:
        """Creates or replaces a schedule. The times mean the same as for App.task.

        ``message`` is the result of ``task.message(...)``, or else a Message or a body for ``topic``. It can have up to
        4 KiB, and neither a unique key nor a delay. It passes through no around_send hook.
        """
        if isinstance(message, TaskMessage):
            topic = message.topic if topic is None else topic
        if topic is None:
            raise TypeError("put_schedule needs a topic, or the result of task.message(...)")
        template = message if isinstance(message, Message) else Message(message)
        flags = _message_flags(template) | {"topic": _name("topic", topic), "file": "-"}
        flags |= {flag: _text(flag, value) for flag, value in (("cron", cron), ("zone", zone)) if value is not None}
        if every is not None:
            flags["every"] = _duration("every", every)
        if check_switch("skip_if_open", skip_if_open):
            flags["skip-if-open"] = "true"
        return self._change_schedule("schedule put", name, flags, to_bytes("body", template.body), _ignore)

    put_schedule, aput_schedule = blocking(_put_schedule), awaitable(_put_schedule)

    def _delete_schedule(self, name: str) -> Operation[bool]:
        """Deletes a schedule, and returns whether it existed. A schedule that running workers declare comes back."""
        return self._change_schedule("schedule delete", name, {"if-exists": "true"}, b"", results.was_deleted)

    delete_schedule, adelete_schedule = blocking(_delete_schedule), awaitable(_delete_schedule)

    def _on_each_shard[T](self, command: Command, read: Callable[[Outputs], T]) -> Operation[T]:
        """That includes the changes to a key, because children and scheduled jobs need not be on their key's shard."""
        return Operation(self._sender._senders_by_shard(), command, read)

    def _pause(self, name: str, arguments: list[str], flags: dict[str, str], duration: Duration) -> Operation[None]:
        """The arguments of the command are the group, and the key if there is one."""
        if duration == "forever":
            return self._on_each_shard(Command(name, arguments, flags), _ignore)
        pause_ms = delay_milliseconds("duration", duration)
        command = Command(name, arguments, flags | {"for": f"{pause_ms}ms"})
        group, *key = arguments
        request = jobwire.pause_request(group, to_bytes("key", "".join(key)), pause_ms)
        return Operation(self._sender._senders_by_shard() if pause_ms else {}, command, _ignore, request)

    def _select_dead(self, group: str, where: Mapping[str, Any]) -> dict[str, str]:
        flags = {"group": _name("group", group)}
        for name, value in where.items():
            if name not in DeadFilter.__optional_keys__:
                raise TypeError(f"{name} is no filter; the filters are {', '.join(DeadFilter.__annotations__)}")
            flags[name.replace("_", "-")] = _duration(name, value) if name.endswith("_than") else _text(name, value)
        return flags

    def _change_dead(self, name: str, group: str, everything: bool, where: Mapping[str, object]) -> Operation[int]:
        flags = self._select_dead(group, where)
        if "id" in flags and self._sender._routes_to_shards():  # the command would fail on the other shards
            raise ValueError("with shards, an id needs the Admin of its shard: leasemq.Admin(app.shard(job.shard))")
        if check_switch("everything", everything):
            flags["everything"] = "true"
        elif not where:
            raise TypeError("this would select all dead jobs of the group; add a filter, or everything=True")
        return self._on_each_shard(Command(name, flags=flags), results.count_done)

    def _change_schedule[T](
        self, verb: str, name: str, flags: Mapping[str, str | Sequence[str]], body: bytes, read: Callable[[Outputs], T]
    ) -> Operation[T]:
        """The command takes all shards at once, and changes nothing unless each of them answers."""
        if shards := self._sender._given.get(_settings.SHARDS):
            flags = {**flags, "shards": shards}
        return Operation({"": self._sender}, Command(verb, [_name("schedule", name)], flags, body), read)


def _ignore(_: Outputs) -> None:
    pass


def _running_job(complaint: str) -> Job:
    if job := running_job.get():
        return job
    raise TypeError(f"{complaint}, because no job is running here; a batch handler passes the values of its jobs")


def _name(kind: str, name: str) -> str:
    check_name(kind, name)
    return name


def _text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    if not value:
        raise ValueError(f"{name} must not be empty")
    return value


def _duration(name: str, duration: Duration) -> str:
    return f"{milliseconds(name, duration)}ms"


def _rate(name: str, rate: str | int) -> str:
    """Requires the period, because the command would otherwise choose one."""
    if rate not in (-1, "-1") and not (isinstance(rate, str) and "/" in rate):
        raise ValueError(f'{name} must be a text with a period, such as "100/m", or -1 for no limit, not {rate!r}')
    return str(rate)


def _group_and_key(group: str, key: str) -> list[str]:
    wire.text_field("key", _text("key", key), wire.MAX_FIELD_BYTES)
    return [_name("group", group), key]


def _message_flags(message: Message) -> dict[str, str | Sequence[str]]:
    wire.encode_message(message)  # refuses what a send would refuse
    if message.unique_key or message.delay:
        raise ValueError("the message of a schedule can have neither a unique key nor a delay")
    properties = dict(message.properties or {})
    if any("=" in name for name in properties):
        raise ValueError("a property of a schedule cannot have '=' in its name")
    flags = {"tag": message.tag, "key": message.key, "order-key": message.order_key}
    if message.priority != "normal":
        properties.pop(_PRIORITY_PROPERTY, None)
        flags["priority"] = message.priority
    if message.start_within:
        flags["start-within"] = _duration("start_within", message.start_within)
    stated = {flag: value for flag, value in flags.items() if value}
    return {**stated, "property": [f"{name}={value}" for name, value in properties.items()]}
