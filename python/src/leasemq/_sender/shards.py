"""Routes the messages of a Sender to shards, and searches the shards for a job. client/shards.go has the same rules."""

from __future__ import annotations

import hashlib
import random
import time
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar

from .. import _settings
from .._errors import Error, JobNotFound, OutcomeUnknown, Refused, Unavailable
from .._message import Message, Sent, check_name
from . import wire
from .jobwire import JobRef
from .search import Visit
from .sendqueue import Results

_Step = TypeVar("_Step")
_T = TypeVar("_T")

_FORM = 'as in "a=host1:7650,b=host2:7650"'
# A shard that has failed is avoided for a multiple of the time that its failure has cost, within these limits.
_AVOID_FACTOR, _MIN_AVOID_SECONDS, _MAX_AVOID_SECONDS = 6, 1.0, 30.0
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
    alternatives: Sequence[str] = ()
    """The shards that can take the messages if this one is unreachable. Only messages without a key have any."""
    began: float = field(default_factory=time.monotonic)

    @property
    def may_move(self) -> bool:
        return bool(self.alternatives)

    def select(self, messages: Sequence[_T]) -> list[_T]:
        return [messages[i] for i in self.indexes]


class Router:
    """Knows which shards have failed lately. It has no lock, because a forked child inherits it."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = sorted(names)
        self._avoided_until: dict[str, float] = {}

    def divide(self, messages: Sequence[Message]) -> list[Part]:
        """Returns the parts of a send. The messages without a key share the last one."""
        indexes: dict[str, list[int]] = {}
        for i, message in enumerate(messages):
            key = wire.text_field("key", message.order_key or message.key or message.unique_key, wire.MAX_FIELD_BYTES)
            indexes.setdefault(shard_of(self._names, key) if key else "", []).append(i)
        keyless = [self._anywhere(indexes.pop(""), self._names)] if "" in indexes else []
        return [Part(shard, own) for shard, own in indexes.items()] + keyless

    def record(self, part: Part, outcomes: Results, results: dict[int, Sent | Error]) -> Part | None:
        """Stores the outcomes of a part by their messages' indexes. Returns the next attempt, if there is one."""
        for i, outcome in zip(part.indexes, outcomes, strict=True):
            if isinstance(outcome, Sent):
                results[i] = replace(outcome, shard=part.shard)
            else:
                results[i], outcome.shard = outcome, part.shard
        if any(isinstance(outcome, Unavailable | OutcomeUnknown) for outcome in outcomes):
            self._avoid(part.shard, part.began)
        else:
            self._avoided_until.pop(part.shard, None)
        not_stored = [i for i in part.indexes if isinstance(results[i], Unavailable)]
        return self._anywhere(not_stored, part.alternatives) if not_stored and part.may_move else None

    def search(
        self, job: JobRef, steps: Callable[[JobRef], Generator[_Step, bytes, _T]]
    ) -> Generator[_Step | Visit, bytes, _T]:
        """Runs steps on one shard after the other, until one has the job.

        The shard of a unique key must answer first, because another shard can have another job with that key.
        """
        first = job.shard or (shard_of(self._names, job.unique_key) if job.unique_key else "")
        order = sorted(self._names, key=lambda name: (name != first, self._is_avoided(name)))
        errors: list[Error] = []
        for shard in [job.shard] if job.shard else order:
            began = time.monotonic()
            yield Visit(shard)
            try:
                return (yield from steps(job._replace(shard=shard)))
            except Error as error:
                error.shard = shard
                if isinstance(error, Unavailable):
                    self._avoid(shard, began)
                if _rank(error) is None or (isinstance(error, Unavailable) and shard == first):
                    raise
                errors.append(error)
        raise min(errors, key=lambda error: _rank(error) or 0)

    def _anywhere(self, indexes: list[int], names: Sequence[str]) -> Part:
        first, *others = sorted(_RANDOM.sample(names, len(names)), key=self._is_avoided)
        return Part(first, indexes, others)

    def _is_avoided(self, shard: str) -> bool:
        return time.monotonic() < self._avoided_until.get(shard, 0)

    def _avoid(self, shard: str, began: float) -> None:
        now = time.monotonic()
        seconds = min(max(_AVOID_FACTOR * (now - began), _MIN_AVOID_SECONDS), _MAX_AVOID_SECONDS)
        self._avoided_until[shard] = now + seconds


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
