"""Looks for a job that an outbox may not have sent yet. The functions are generators, as in tracking."""

from __future__ import annotations

import math
import re
import time
from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import NamedTuple

from .._errors import Error, JobNotFound, Refused
from . import wire
from .jobwire import NO_RELAY, JobRef, not_found
from .requestqueue import Request

WAIT_SECONDS = 30.0
"""How long a wait looks for its job. After a rollback, the job never comes."""
CHANGE_SECONDS = 5.0
"""The same for a signal or a cancellation, which usually serves a web request."""

uses_outbox = False
"""This process has imported leasemq.outbox, or has a Django backend with an outbox."""
added_keys: deque[str] = deque(maxlen=1000)
"""The latest keys other than tokens that this process has put into an outbox."""

_TOKEN = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


class Pause(NamedTuple):
    """Asks the sender to sleep. Within testing.inline, where no job arrives meanwhile, it raises ``instead``."""

    seconds: float
    instead: JobNotFound


class Visit(NamedTuple):
    """Asks the sender to make the following requests on a shard."""

    shard: str


def is_token(key: str) -> bool:
    """Reports whether an outbox may have given this key to a message without one."""
    return bool(_TOKEN.fullmatch(key))


def until_found[S, T](
    jobs: Sequence[JobRef],
    steps: Callable[[JobRef], Generator[S, bytes, T]],
    seconds: float,
    end_by: float = math.inf,
) -> Generator[S | Request | Pause, bytes, T]:
    """Runs steps for each of jobs in turn, until one exists.

    Raises JobNotFound after ``seconds``, at ``end_by``, or as soon as no outbox can have the job.
    """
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
        if time.monotonic() >= end_by or (yield from _rules_out_outbox(end_by)):
            raise missing
        now = time.monotonic()
        yield Pause(min(0.02 + (now - began) / 4, 0.5, max(end_by - now, 0)), missing)


def _rules_out_outbox(answer_by: float) -> Generator[Request, bytes, bool]:
    """Reports whether neither this process nor the broker knows of an outbox."""
    if uses_outbox:
        return False
    try:
        return (yield Request(wire.SHOW_OUTBOX, b"", answer_by)) == NO_RELAY
    except Error:  # the next look reports an outage
        return False


def if_from_outbox[S, T](
    job: JobRef, steps: Callable[[JobRef], Generator[S, bytes, T]], seconds: float, end_by: float = math.inf
) -> Generator[S | Request | Pause, bytes, T]:
    """Is until_found for a job whose key looks like a token or is in added_keys. Otherwise it runs steps once."""
    key = job.unique_key.decode(errors="surrogateescape")
    return until_found([job], steps, seconds if key and (is_token(key) or key in added_keys.copy()) else 0, end_by)
