"""Rebuilds the exception of a plain step from its saved failure, so that a replay takes the same path."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import NoReturn

from .._steps import Mistake

_MAX_ERROR_BYTES = 1024  # what the worker stores
_MAX_CODE_LENGTH = 40  # a longer string is no code that a handler compares, and may be a secret
_MARK = "\nattributes: "
_UNSAVED: dict[str, object] = {}


def qualified_name(kind: type) -> str:
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def with_attributes(text: str, error: BaseException) -> str:
    """Appends the error's public attributes to its text. Only numbers and short strings keep their values."""
    attributes = {name: value for name, value in vars(error).items() if not name.startswith("_")}
    if isinstance(error, OSError) and error.errno is not None:
        attributes |= {name: getattr(error, name) for name in ("errno", "strerror", "filename")}
    if not attributes:
        return text
    line = _MARK + json.dumps({name: value if _is_code(value) else _UNSAVED for name, value in attributes.items()})
    if (room := _MAX_ERROR_BYTES - len(line)) < 0:
        return text
    return text.encode(errors="replace")[:room].decode(errors="ignore") + line


def _is_code(value: object) -> bool:
    if isinstance(value, str):
        return len(value) <= _MAX_CODE_LENGTH
    return value is None or isinstance(value, int | float)


def split_attributes(stored: str) -> tuple[str, dict[str, object]]:
    """Undoes with_attributes."""
    text, mark, line = stored.rpartition(_MARK)
    with suppress(ValueError):
        if mark and isinstance(attributes := json.loads(line), dict):
            return text, attributes
    return stored, {}


def with_original_class(failed: Exception, error_type: str, text: str, attributes: dict[str, object]) -> Exception:
    """Makes a saved failure an instance of its original class too, so that the same ``except`` catches its replay."""
    members = {name: _refuse(name) if value == _UNSAVED else value for name, value in attributes.items()}
    members["__str__"] = Exception.__str__
    for kind in _find_class(error_type, type(failed)).__mro__:
        with suppress(Exception):  # the class cannot be extended, or not be created without arguments
            if issubclass(kind, Exception):
                both: type[Exception] = type(kind.__name__, (type(failed), kind), members)
                error = both.__new__(both)
                error.args = (text,)
                kept = vars(failed).keys() - (members.keys() - {"step", "error_type"})  # the worker reads these two
                vars(error).update({name: vars(failed)[name] for name in kept})
                return error
    return failed


def _refuse(name: str) -> property:
    """An AttributeError would let getattr and hasattr choose another path in silence."""

    def read(_: Exception) -> NoReturn:
        raise Mistake(f"a replayed failure lacks the attribute {name!r}: catch the error inside the step's function")

    return property(read)


def _find_class(name: str, replayed: type) -> type:
    seen, classes = set(), [Exception]
    while classes:
        if (kind := classes.pop()) in seen or issubclass(kind, replayed):
            continue
        if qualified_name(kind) == name:
            return kind
        seen.add(kind)
        classes += type.__subclasses__(kind)
    return object
