"""Compares a value with what arrives after a trip through JSON. The texts of errors contain paths, but no values."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import math
import re
from collections import deque
from collections.abc import Container, Iterable, Iterator, Mapping, Set, Sized
from datetime import datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from types import NoneType
from typing import Any

import pydantic
import pydantic_core

from ._schema import Place

PLAIN = frozenset((str, int, float, bool, NoneType))
SEQUENCES = (list, tuple, deque)
_EXACT = "its annotation must be exact and unambiguous"
_MAX_SHOWN_ERRORS = 3
_SECRETS = (pydantic.Secret, pydantic.SecretStr, pydantic.SecretBytes)


class Items(list[object]):
    """The items of an iterator, or of a value that validation has taken for an Iterable."""


class Replay(Iterator[object]):
    """An iterator that keeps its items, so that they can be encoded and then compared."""

    def __init__(self, items: Iterable[object]) -> None:
        self.items = Items(items)
        self._rest = iter(self.items)

    def __next__(self) -> object:
        return next(self._rest)


def find_changes(path: Place, sent: object, received: object) -> Iterator[Place]:
    """Yields the paths of the values that differ.

    Raises TypeError if JSON loses a type, as for a datetime without an annotation. A tuple may become a list.
    The work of a result is done, so the parts of a result for which no type was promised may change.
    """
    if _is_plain_and_equal(sent, received) or (path.in_result and path.is_untyped()):
        return
    if type(received) is Replay:  # isinstance is slow for a subclass of an abstract class
        received = received.items
    if type(sent) is Replay:
        sent = sent.items
        # When pydantic tries the members of a union again, it continues to read the iterators of a model.
        if isinstance(received, list) and len(received) < len(sent) and path.is_in_union():
            raise TypeError(f"{path}: items would be lost; within a union, annotate them as a list")
    if isinstance(sent, Sized) and isinstance(received, Sized) and len(sent) != len(received):
        yield path
    if isinstance(sent, _SECRETS) and sent != received:
        raise TypeError(f"{path}: a secret would arrive masked; let the task look it up")
    _refuse_other_named_tuple(path, sent, received)
    if isinstance(sent, Mapping) and isinstance(received, Mapping):
        for (key, value), (new_key, new_value) in zip(sent.items(), received.items(), strict=False):
            if not _is_plain_and_equal(key, new_key):
                yield from (changes := list(find_changes(path.key(), key, new_key)))
                if changes and isinstance(key, Decimal) and isinstance(new_key, float):  # their JSON is the same
                    raise _type_changes(path.key(), key, new_key)
            if not _is_plain_and_equal(value, new_value):
                yield from find_changes(path.value(key), value, new_value)
        if len(received) < len(sent):
            _refuse_merged_keys(path, sent)
    elif isinstance(sent, SEQUENCES) and isinstance(received, SEQUENCES):
        for i, (value, new_value) in enumerate(zip(sent, received, strict=False)):
            if not _is_plain_and_equal(value, new_value):
                yield from find_changes(path.item(i), value, new_value)
    elif isinstance(sent, set | frozenset) and isinstance(received, set | frozenset):
        if path.in_result and path.item(0).is_untyped():
            return
        if set(map(type, sent - received)) != set(map(type, received - sent)):
            raise TypeError(f"{path}: an element would arrive as another type; {_EXACT}")
        if lost := [value for value in sent - received if not _is_compared_by_identity(value)]:
            arrived = set(_leaves(received))
            for value in set(_leaves(lost)) - arrived:
                _refuse_known_loss(path, value, arrived)
            yield path
    elif type(sent) is not type(received):
        if isinstance(sent, SEQUENCES) and isinstance(received, Iterator):  # a validator has made the iterator
            yield from find_changes(path, sent, list(received))
        elif isinstance(sent, Set) and isinstance(received, Items) and not path.is_union():
            yield from find_changes(path, list(sent), received)
        elif sent != received and not (isinstance(sent, Decimal) and isinstance(received, float)):  # pydantic allows it
            raise _type_changes(path, sent, received)
        elif sent != received and path.is_union() and path.has("decimal"):  # a serializer may have made the float
            yield path
    elif isinstance(sent, pydantic.BaseModel) or dataclasses.is_dataclass(sent):
        for name in () if path.is_within(sent) else field_names(sent):
            value, new_value = getattr(sent, name, None), getattr(received, name, None)
            if _is_plain_and_equal(value, new_value):
                continue
            try:
                yield from find_changes(path.attribute(sent, name), value, new_value)
            except TypeError:
                if not (path.in_result and _has_wrong_type(sent, name)):
                    raise
    elif not _is_compared_by_identity(sent) and (sent != received) is True:  # an array compares its elements
        _refuse_known_loss(path, sent, [received])
        yield path


def refuse_coercion(path: Place, given: object, checked: object) -> None:
    """Raises TypeError if validation itself has changed a value, as it does to a large int for a float."""
    _refuse_other_named_tuple(path, given, checked)
    if isinstance(given, Mapping) and isinstance(checked, Mapping):
        for (key, value), (new_key, new_value) in zip(given.items(), checked.items(), strict=False):
            if not _is_plain_and_equal(key, new_key):
                refuse_coercion(path.key(), key, new_key)
            if not _is_plain_and_equal(value, new_value := checked.get(key, new_value)):
                refuse_coercion(path.value(key), value, new_value)
    elif isinstance(given, SEQUENCES) and isinstance(checked, SEQUENCES):
        for i, (value, new_value) in enumerate(zip(given, checked, strict=False)):
            if type(value) is not type(new_value) or type(value) not in PLAIN:
                refuse_coercion(path.item(i), value, new_value)
    elif isinstance(given, set | frozenset) and isinstance(checked, set | frozenset):
        for value in given - checked:
            if isinstance(value, int) and float(value) in checked:
                refuse_coercion(path, value, float(value))
    elif isinstance(given, int) and isinstance(checked, float) and given != checked == float(given):
        raise _type_changes(path, given, checked)
    elif isinstance(given, Mapping | str | bytes) and isinstance(checked, Items) and path.is_union():
        raise _type_changes(path, given, [])


def has_dict_for_model(given: object, checked: object) -> bool:
    """Reports whether validation has made a model of a dict, which pydantic does even in strict mode."""
    if isinstance(given, Mapping) and isinstance(checked, Mapping):
        return any(has_dict_for_model(value, checked.get(key)) for key, value in given.items())
    if isinstance(given, SEQUENCES) and isinstance(checked, SEQUENCES):
        return any(map(has_dict_for_model, given, checked))
    return isinstance(checked, pydantic.BaseModel) and not isinstance(given, pydantic.BaseModel)


def is_about_type(problem: Mapping[str, Any]) -> bool:
    """Reports whether an entry of a ValidationError is about the type of a value, and not about a constraint."""
    return bool(problem["type"].endswith(("_type", "_instance_of")))


def error_of(error: pydantic.ValidationError, *path: str) -> Exception:
    """Returns a TypeError if a value has the wrong type, and otherwise a ValueError."""
    return (TypeError if any(map(is_about_type, error.errors())) else ValueError)(describe(error, *path))


def describe(error: pydantic.ValidationError, *path: str) -> str:
    """Returns the first problems of a validation, with their paths."""
    problems = []
    for problem in error.errors()[:_MAX_SHOWN_ERRORS]:
        place = ".".join(map(str, (*path, *problem["loc"])))
        text = "unknown name" if problem["type"] == "extra_forbidden" else problem["msg"]
        problems.append(f"{place}: {text}" if place else text)
    text = "; ".join(problems)
    return text if text.isprintable() else repr(text)  # the sender has chosen the names


def refuse_unwritable(path: str, encoded: object) -> None:
    """Raises ValueError for a float or a str that pydantic has encoded, but that the JSON of a task cannot hold."""
    if isinstance(encoded, dict):
        for key, value in encoded.items():
            refuse_unwritable(f"a key of {path}", key)
            refuse_unwritable(f"{path}.{key}", value)
    elif isinstance(encoded, list):
        for i, value in enumerate(encoded):
            refuse_unwritable(f"{path}.{i}", value)
    elif isinstance(encoded, float) and not math.isfinite(encoded):
        raise ValueError(f"Out of range float values are not JSON compliant (in {path})")
    elif isinstance(encoded, str) and any("\ud800" <= character <= "\udfff" for character in encoded):
        raise ValueError(f"{path}: the str has a surrogate, so it is not Unicode text; use bytes")


def _has_wrong_type(model: object, name: str) -> bool:
    """Reports whether a field does not fit its annotation. pydantic validates neither defaults nor assignments."""
    if not isinstance(model, pydantic.BaseModel) or isinstance(model, pydantic.RootModel):
        return False
    try:
        model.model_validate(dict(model), strict=True, by_alias=False, by_name=True)
    except pydantic.ValidationError as error:
        return any(problem["loc"][:1] == (name,) and is_about_type(problem) for problem in error.errors())
    return False


def _refuse_other_named_tuple(path: Place, sent: object, received: object) -> None:
    """Named tuples of different types can be equal, so the other checks would miss the wrong member of a union."""
    if type(sent) is not type(received) and all(hasattr(v, "_fields") for v in (sent, received)) and path.is_union():
        raise _type_changes(path, sent, received)


def _refuse_merged_keys(path: Place, sent: Mapping[object, object]) -> None:
    """Refuses keys that differ in Python, but have the same text in JSON. A model may write bytes in either form."""
    if path.in_result and path.key().is_untyped():
        return
    counts = [len(sent)]
    for mode in ("base64", "utf8"):
        with contextlib.suppress(TypeError, ValueError):  # such a key needs another mode, or a serializer of its own
            counts.append(len(pydantic_core.to_jsonable_python(dict.fromkeys(sent), bytes_mode=mode)))
    if min(counts) < len(sent):
        raise TypeError(f"{path}: an entry would be lost, because two keys have the same text in JSON")


def _leaves(elements: Iterable[object]) -> Iterator[object]:
    for element in elements:
        yield from _leaves(element) if isinstance(element, tuple | frozenset) else [element]


def _refuse_known_loss(path: Place, value: object, received: Container[object]) -> None:
    """Refuses what pydantic's own serializers lose. It would look like a loss that the application intends."""
    if isinstance(value, str):  # pydantic replaces the surrogates in a key
        refuse_unwritable(str(path), value)
    # In a union within a model, pydantic writes bytes that are not UTF-8 in base64, but reads them as UTF-8.
    if isinstance(value, bytes) and (
        base64.b64encode(value) in received or base64.urlsafe_b64encode(value) in received
    ):
        raise ValueError(
            f"{path}: the bytes would arrive as their base64 text; annotate them as bytes, or,"
            ' in a model, set both ser_json_bytes and val_json_bytes to "base64"'
        )
    if isinstance(value, re.Pattern):
        raise ValueError(f"{path}: JSON does not keep the flags of a pattern; write them into it, as in (?i)")
    if isinstance(value, datetime | time) and (value.utcoffset() or timedelta()) % timedelta(minutes=1):
        raise ValueError(f"{path}: JSON cannot express a UTC offset with seconds; convert the time to UTC")


def _type_changes(path: Place, sent: object, received: object) -> TypeError:
    old, new = ("list" if isinstance(value, Items) else type(value).__name__ for value in (sent, received))
    return TypeError(f"{path}: the {old} would arrive as {new}; {_EXACT}")


def _is_plain_and_equal(sent: object, received: object) -> bool:
    return type(sent) in PLAIN and type(sent) is type(received) and sent == received


def _is_compared_by_identity(value: object) -> bool:
    return type(value).__eq__ is object.__eq__ and not isinstance(value, Enum)


def field_names(value: Any) -> list[str]:
    """Returns the names of the fields of a dataclass, or of those that a model sends."""
    if isinstance(value, pydantic.BaseModel):
        declared = [name for name, field in type(value).model_fields.items() if not field.exclude]
        return [*declared, *(value.model_extra or ())]
    return [field.name for field in dataclasses.fields(value)]
