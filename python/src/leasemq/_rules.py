"""The group rules that a handler states. The binary validates their names and values."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime, timedelta

from ._message import milliseconds

type Rule = str | float | bool | timedelta | datetime | None

DURATIONS = frozenset(
    {
        "back-off-max",
        "back-off-min",
        "budget-per",
        "dead-for",
        "heartbeat",
        "hold",
        "invisible",
        "keep-results",
        "key-budget-per",
        "key-rate-per",
        "max-invisible",
        "max-total",
        "move-within",
        "pause",
        "rate-per",
        "session-timeout",
        "stalled-after",
    }
)
"""The rules for which a number means seconds."""


def encode(rules: Mapping[str, Rule]) -> dict[str, str]:
    """Converts keyword arguments into the names and values of the flags of ``leasemq group create``."""
    flags = {}
    for name, value in rules.items():
        flag = name.removesuffix("_").replace("_", "-")  # from is a keyword, so its argument is from_
        if value is None:
            continue
        if isinstance(value, str):
            flags[flag] = value
        elif isinstance(value, datetime):
            if value.utcoffset() is None:
                raise ValueError(f"a datetime as {name} must have a time zone")
            flags[flag] = value.isoformat()
        elif flag in DURATIONS or isinstance(value, timedelta):
            flags[flag] = f"{milliseconds(name, value)}ms"
        elif isinstance(value, int | float):
            flags[flag] = str(value).lower()
        else:
            raise TypeError(f"{name} must be a number, a str or a bool, not {type(value).__name__}")
    return flags
