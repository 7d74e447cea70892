"""What a sender learns about a job."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any

from ._errors import NoResult
from ._message import JobState


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a job that is done."""

    id: str
    data: bytes | None
    """None if the handler stored no result, or if the result has expired."""
    ended_at: datetime | None = field(default=None, compare=False)
    """When the job ended, in UTC. None if the broker does not know."""
    ran_seconds: float | None = field(default=None, compare=False)
    """The duration of the last attempt of a job that has ended. None if the broker does not know."""
    consumer: str = field(default="", compare=False)
    """The consumer id of that attempt. Empty if the broker does not know."""

    def text(self) -> str:
        """Returns the result, decoded as UTF-8. Raises NoResult if there is none."""
        return self._stored().decode()

    def json(self) -> Any:
        """Returns the result, decoded as JSON. Raises NoResult if there is none, and ValueError if it is not JSON."""
        try:
            return json.loads(self._stored())
        except ValueError as error:
            raise ValueError(f"the result of the job {self.id} is not JSON; use text() or data: {error}") from None

    def _stored(self) -> bytes:
        if self.data is None:
            raise NoResult(
                f"the job {self.id} is done but has no result: its handler stored none (a Python handler needs"
                " result=True), or the result has expired"
            )
        return self.data


@dataclass(frozen=True, slots=True)
class Chunk:
    """A part of a job's live output."""

    data: bytes
    text: str
    """The data as UTF-8. A character that is divided between chunks is in the text of the last."""
    restarted: bool = False
    """The output starts again with this chunk, as in a new attempt. Discard all earlier chunks."""
    cut: bool = False
    """The attempt has produced more than the broker keeps, so its output ends with this chunk. The job goes on."""


@dataclass(frozen=True, slots=True)
class JobStatus:
    """The state of a job in a group."""

    id: str
    topic: str
    group: str
    """Empty if no group reads the topic yet."""
    state: JobState
    ended: bool
    """The state is done, cancelled, dead, dropped, skipped or ended."""
    attempt: int | None
    """The number of deliveries so far. None if the job has ended and the broker does not know the number."""
    progress: str
    """The latest progress note of a leased job, or the name of the step for which a job is suspended."""
    error: str
    """Why the job has ended without being done, such as the last error of a dead job, or why it is postponed."""
    ended_at: datetime | None = field(default=None, compare=False)
    """When the job ended, in UTC. None if the broker does not know."""
    ran_seconds: float | None = field(default=None, compare=False)
    """The duration of the last attempt of a job that has ended. None if the broker does not know."""
    consumer: str = field(default="", compare=False)
    """The consumer id of that attempt. Empty if the broker does not know."""
    holdup: str = field(default="", compare=False)
    """What keeps the job from starting: "no_group", "not_subscribed", "paused", "no_workers", "postponed", "busy" or
    "memory"."""
    holdup_cause: str = field(default="", compare=False)
    """The most decisive holdup, if `holdup` has no value for it. Examples are "drain", "rate" and "keys"."""


@dataclass(frozen=True, slots=True)
class JobStep:
    """A stored step of a job, one of its awaited children, or a signal."""

    name: str
    kind: str
    """One of "run", "sleep", "wait", "send", "gather", "child", "signal" or "rewind". A call is a gather."""
    state: str
    """One of "open", "done", "failed", "timed_out", "cancelled", "lost" or "expired". A signal can be "unread"."""
    key: str = ""
    """The key of a child or a signal. For a wait, the name of its signal, unless that is the step's name."""
    value: Any = None
    """The saved value, the signal or the child's result, as plain JSON."""
    error: str = ""
    child_id: str = ""
    started_at: datetime | None = field(default=None, compare=False)
    """In UTC. None if the broker does not know."""
    ended_at: datetime | None = field(default=None, compare=False)
    """In UTC. None while the step is open, or if the broker does not know."""
