"""Routes the messages of a Sender to shards, and searches the shards for a job. Go has the same rules."""

from __future__ import annotations

import hashlib
import random
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from .. import _settings
from .._errors import Error, JobNotFound, OutcomeUnknown, Refused, Unavailable
from .._message import Message, Sent, SentToShard, check_name
from . import wire
from .jobwire import JobRef
from .requestqueue import Request
from .search import Visit
from .sendqueue import Results

_FORM = 'as in "a=host1:7650,b=host2:7650"'
# A shard that has failed is avoided for a multiple of the time that its failure has cost, within these limits.
_AVOID_FACTOR, _MIN_AVOID_SECONDS, _MAX_AVOID_SECONDS = 6, 1.0, 30.0
_PROBE_EVERY_SECONDS = 1.0  # with fail_fast, how often one send tries a shard that has failed
_FIRST_LOOK_SECONDS = 0.5  # how long a search waits for a connection before it asks the other shards
_RANDOM = random.SystemRandom()  # a program that seeds the module random must not send everything to one shard


def parse_shards(shards: str | Mapping[str, str | Sequence[str]]) -> dict[str, str]:
    """Returns the addresses of each shard. Raises ValueError or TypeError."""
    if isinstance(shards, str):
        shards = _split(shards)
    if not isinstance(shards, Mapping):
        raise TypeError(f"shards must be a dict of names and addresses, or a str {_FORM}")
    if not shards or not all(shards.values()):
        raise ValueError(f"each shard needs a name and an address, {_FORM}")
    for name in shards:
        check_name("shard", name)
    return {name: _settings.join_addresses(addr) for name, addr in shards.items()}


def _split(text: str) -> dict[str, list[str]]:
    shards: dict[str, list[str]] = {}
    name = ""
    for entry in text.split(","):
        before, is_named, addr = entry.strip().partition("=")
        if "@" in entry or not (is_named or name):  # no part of a password may reach an error message
            raise ValueError(f"each shard needs a name and an address without a login, {_FORM}")
        if not is_named:
            shards[name].append(before)
        elif before in shards:
            raise ValueError(f"the list names the shard {before} twice")
        else:
            name, shards[before] = before, [addr]
    return shards


def shard_of(names: Iterable[str], key: bytes) -> str:
    """Returns the shard for which the SHA-256 of NAME/KEY is highest. Every sender relies on this rule."""
    return max(names, key=lambda name: hashlib.sha256(b"%b/%b" % (name.encode(), key)).digest())


@dataclass(frozen=True, slots=True)
class Part:
    """One attempt to send those messages of a call that go to one shard."""

    shard: str
    indexes: list[int]
    is_impatient: bool
    """The attempt fails as soon as the shard cannot be reached."""
    alternatives: Sequence[str] = ()
    """The shards that can take the messages if this one cannot. Only messages without a key have any."""
    began: float = field(default_factory=time.monotonic)

    def select[T](self, messages: Sequence[T]) -> list[T]:
        return [messages[i] for i in self.indexes]


class Router:
    """Knows which shards have failed lately. It has no lock, because a forked child inherits it."""

    def __init__(self, names: Iterable[str], fail_fast: bool = False) -> None:
        self._names, self._fail_fast = sorted(names), fail_fast
        self._probe_at: dict[str, float] = {}
        self._avoided_until: dict[str, float] = {}

    def divide(self, messages: Sequence[Message], results: dict[int, Sent | Error]) -> list[Part]:
        """Returns the parts of a send, and stores the results of messages that fail at once.

        The messages without a key share the last part.
        """
        indexes: dict[str, list[int]] = {}
        for i, message in enumerate(messages):
            key = wire.text_field("key", message.order_key or message.key or message.unique_key, wire.MAX_FIELD_BYTES)
            indexes.setdefault(shard_of(self._names, key) if key else "", []).append(i)
        keyless = [self._anywhere(indexes.pop(""), self._names)] if "" in indexes else []
        for shard in [shard for shard in indexes if self._fails_at_once(shard)]:
            error = Unavailable(f"the shard {shard} is down")
            error.shard = shard
            results.update(dict.fromkeys(indexes.pop(shard), error))
        return [Part(shard, own, self._fail_fast) for shard, own in indexes.items()] + keyless

    def _fails_at_once(self, shard: str) -> bool:
        if not self._fail_fast or (probe_at := self._probe_at.get(shard)) is None:
            return False
        if (now := time.monotonic()) >= probe_at:
            self._probe_at[shard] = now + _PROBE_EVERY_SECONDS
        return now < probe_at

    def record(self, part: Part, outcomes: Results, results: dict[int, Sent | Error]) -> Part | None:
        """Stores the outcomes of a part by their messages' indexes. Returns the next attempt, if there is one."""
        for i, outcome in zip(part.indexes, outcomes, strict=True):
            if isinstance(outcome, Sent):
                results[i] = SentToShard(outcome.id, outcome.queue, outcome.offset, outcome.duplicate, part.shard)
            else:
                results[i], outcome.shard = outcome, part.shard
        if any(isinstance(outcome, Unavailable | OutcomeUnknown) for outcome in outcomes):
            self._avoid(part.shard, part.began)
        else:
            self._avoided_until.pop(part.shard, None)
            self._probe_at.pop(part.shard, None)
        if any(map(_awaits_list, outcomes)):
            self._avoided_until[part.shard] = time.monotonic() + _MIN_AVOID_SECONDS
        not_stored = [i for i in part.indexes if isinstance(results[i], Unavailable) or _awaits_list(results[i])]
        return self._anywhere(not_stored, part.alternatives) if not_stored and part.alternatives else None

    def search[S, T](
        self, job: JobRef, steps: Callable[[JobRef], Generator[S, bytes, T]]
    ) -> Generator[S | Visit, bytes, T]:
        """Runs steps on one shard after the other, until one has the job.

        The shard of a unique key must answer first, because another shard can have another job with that key.
        """
        first = job.shard or (shard_of(self._names, job.unique_key) if job.unique_key else "")
        order = sorted(self._names, key=lambda name: (name != first, self._is_avoided(name)))
        visits = [(shard, shard != first) for shard in ([job.shard] if job.shard else order)]
        errors: list[Error] = []
        while visits:
            (shard, is_first_look), began = visits.pop(0), time.monotonic()
            yield Visit(shard)
            try:
                own = steps(job._replace(shard=shard))
                return (yield from _first_look(own) if is_first_look else own)
            except _Unreachable:
                self._avoid(shard, began)
                visits.append((shard, False))
            except Error as error:
                error.shard = shard
                if _rank(error) is None or (isinstance(error, Unavailable) and shard == first):
                    raise
                errors.append(error)
        raise min(errors, key=lambda error: _rank(error) or 0)

    def _anywhere(self, indexes: list[int], names: Sequence[str]) -> Part:
        first, *others = sorted(_RANDOM.sample(names, len(names)), key=self._is_avoided)
        return Part(first, indexes, self._fail_fast or bool(others), others)

    def _is_avoided(self, shard: str) -> bool:
        return time.monotonic() < self._avoided_until.get(shard, 0)

    def _avoid(self, shard: str, began: float) -> None:
        now = time.monotonic()
        seconds = min(max(_AVOID_FACTOR * (now - began), _MIN_AVOID_SECONDS), _MAX_AVOID_SECONDS)
        self._avoided_until[shard] = now + seconds
        self._probe_at.setdefault(shard, now + _PROBE_EVERY_SECONDS)


def _awaits_list(outcome: Sent | Error) -> bool:
    """Reports whether an outcome is the refusal of a new shard, which stores no messages until it has its list."""
    return isinstance(outcome, Refused) and outcome.status == "UNSUPPORTED"


class _Unreachable(Exception):
    """A search could not connect to a shard quickly."""


def _first_look[S, T](steps: Generator[S, bytes, T]) -> Generator[S, bytes, T]:
    """Runs steps, but raises _Unreachable unless their first request can be sent soon."""
    step = next(steps)
    if isinstance(step, Request):
        step.send_by = time.monotonic() + _FIRST_LOOK_SECONDS
    first = step
    try:
        while True:
            try:
                answer = yield step
            except Error as error:
                if step is first and isinstance(step, Request) and not step.sent and isinstance(error, Unavailable):
                    raise _Unreachable from None
                step = steps.throw(error)
            else:
                step = steps.send(answer)
    except StopIteration as end:
        value: T = end.value
        return value


def _rank(error: Error) -> int | None:
    """Orders the errors of a shard that may lack a job. The first ones can hide the job, and so say the most."""
    status = error.status if isinstance(error, Refused) else ""
    kinds = [
        isinstance(error, Unavailable),
        status == "GROUP_NOT_FOUND",
        isinstance(error, JobNotFound),
        status == "TOPIC_NOT_FOUND",
    ]
    return kinds.index(True) if any(kinds) else None
