"""What the calls of Admin return, read from the JSON of the commands."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

type Outputs = Mapping[str, Any]
"""The decoded output of a command, by the name of each shard. A broker that is no shard has the name ""."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Backlog:
    """The number of a group's jobs in each state, over all its topics and shards."""

    ready: int
    """In a group with a tag filter, this is an upper bound, like ``open`` and ``delayed``."""
    leased: int
    retrying: int
    blocked: int
    suspended: int
    open: int
    """The sum of the five states above."""
    delayed: int
    dead: int
    oldest_seconds: float
    """How long the oldest ready job has been ready."""
    paused: bool
    """The group is paused, on at least one shard."""


@dataclass(frozen=True, slots=True, kw_only=True)
class DeadJob:
    """A dead job of a group. Sender.wait raises NotDone with its traceback."""

    id: str
    topic: str
    tag: str
    """For a task, its name."""
    key: str
    error: str
    """The error of the last attempt. It is empty if that attempt has expired or lost its worker."""
    attempts: int
    died_at: datetime | None
    shard: str


def read_backlog(outputs: Outputs) -> Backlog:
    """Reads ``group show``, which omits some fields if they are 0."""
    rows = [row for group in outputs.values() for row in group.get("topics", ())]

    def total(field: str) -> int:
        return sum(row.get(field, 0) for row in rows)

    return Backlog(
        ready=total("ready"),
        leased=total("leased"),
        retrying=total("retrying"),
        blocked=total("for_keys"),
        suspended=total("suspended"),
        open=total("open"),
        delayed=total("delayed"),
        dead=total("dead"),
        oldest_seconds=float(max((row.get("oldest_s", 0) for row in rows), default=0)),
        paused=any(group["rules"]["pause_ms"] for group in outputs.values()),
    )


def read_dead_jobs(outputs: Outputs) -> list[DeadJob]:
    """Reads ``dlq list --all``."""
    return [
        DeadJob(
            id=row["id"],
            topic=row["topic"],
            tag=_text(row, "tag"),
            key=_text(row, "key"),
            error=row.get("error", ""),
            attempts=row["attempts"],
            died_at=datetime.fromisoformat(row["died_at"]) if "died_at" in row else None,
            shard=shard,
        )
        for shard, rows in outputs.items()
        for row in rows
    ]


def count_done(outputs: Outputs) -> int:
    """Reads ``dlq retry`` or ``dlq drop``."""
    return sum(output["done"] for output in outputs.values())


def was_deleted(outputs: Outputs) -> bool:
    """Reads ``schedule delete --if-exists``."""
    (output,) = outputs.values()
    return any(part["done"] == "deleted" for part in output.get("shards", outputs).values())


def _text(row: Mapping[str, str], field: str) -> str:
    return row.get(field) or base64.b64decode(row.get(f"{field}_base64", "")).decode(errors="surrogateescape")
