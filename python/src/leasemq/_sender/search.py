"""Looks for a job that an outbox may not have sent yet. The functions are generators, as in tracking."""

from __future__ import annotations

import math
import re
import time
from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import NamedTuple, TypeVar

from .._errors import JobNotFound, Refused
from .jobwire import JobRef, not_found

_Step = TypeVar("_Step")
_T = TypeVar("_T")

WAIT_SECONDS = 30.0
"""How long a wait looks for its job. After a rollback, the job never comes."""
CHANGE_SECONDS = 5.0
"""The same for a signal or a cancellation, which usually serves a web request."""

added_keys: deque[str] = deque(maxlen=1000)
"""The latest keys other than tokens that this process has put into an outbox."""

_TOKEN = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Pause(NamedTuple):
    """Asks the sender to sleep. Within testing.inline, where no job arrives meanwhile, it raises ``instead``."""

    seconds: float
    instead: JobNotFound


def is_token(key: str) -> bool:
    """Reports whether an outbox may have given this key to a message without one."""
    return bool(_TOKEN.fullmatch(key))


def until_found(
    jobs: Sequence[JobRef],
    steps: Callable[[JobRef], Generator[_Step, bytes, _T]],
    seconds: float,
    end_by: float = math.inf,
) -> Generator[_Step | Pause, bytes, _T]:
    """Runs steps for each of jobs in turn, until one exists. Raises JobNotFound after ``seconds`` or at ``end_by``."""
    began = time.monotonic()
    end_by = min(end_by, began + seconds)
    while True:
        for job in jobs:
            try:
                return (yield from steps(job))
            except JobNotFound as error:
                missing = error
            except Refused as error:
                if error.status != "TOPIC_NOT_FOUND" or not seconds:  # the relay creates the topic
                    raise
                missing = not_found(job)
        if (now := time.monotonic()) >= end_by:
            raise missing
        yield Pause(min(0.02 + (now - began) / 4, 0.5, end_by - now), missing)


def if_from_outbox(
    job: JobRef, steps: Callable[[JobRef], Generator[_Step, bytes, _T]], seconds: float, end_by: float = math.inf
) -> Generator[_Step | Pause, bytes, _T]:
    """Is until_found for a job whose key looks like a token or is in added_keys. Otherwise it runs steps once."""
    key = job.unique_key.decode(errors="surrogateescape")
    return until_found([job], steps, seconds if key and (is_token(key) or key in added_keys.copy()) else 0, end_by)
