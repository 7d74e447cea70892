"""Compares a value with what arrives after a trip through JSON. The texts of errors contain paths, but no values."""

from __future__ import annotations

import base64
import contextlib
import dataclasses
import itertools
import math
import re
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Set
from datetime import date, timedelta
from decimal import Decimal
from enum import Enum
from functools import partial
from numbers import Number
from types import NoneType
from typing import Any, NamedTuple
from uuid import UUID

import pydantic
import pydantic_core

from ._schema import Place

PLAIN = frozenset((str, int, float, bool, NoneType))
SEQUENCES = (list, tuple, deque)
DICTS = (dict, frozendict)  # neither is a subclass of the other
MASK = b"**********"
_COLLECTIONS = (*SEQUENCES, Set)
_EXACT = "its annotation must be exact and unambiguous"
_MAX_SHOWN_ERRORS = 3
_SCALARS = (str, bytes, Number, date, timedelta, Enum, UUID)
_SECRETS = (pydantic.Secret, pydantic.SecretStr, pydantic.SecretBytes)
json_of = partial(pydantic_core.to_json, bytes_mode="base64", serialize_unknown=True)


class Items(list[object]):
    """The items of an iterator, or of a value that validation has taken for an Iterable."""


class Replay(Iterator[object]):
    """An iterator that keeps its items, so that they can be encoded and then compared."""

    def __init__(self, items: Iterable[object]) -> None:
        self.items = Items(items)
        self._rest = iter(self.items)

    def __next__(self) -> object:
        return next(self._rest)


class Change(NamedTuple):
    """A difference. Without an error, it may be the intended work of a serializer or a validator."""

    path: Place
    error: Exception | None = None
    may_be_normalized: bool = False
    is_garbled: bool = False
    loss: str = ""
    """Describes a change that refuses a result even if it does not fit its annotation."""


def find_changes(path: Place, sent: Any, received: Any, exact: bool = False) -> Iterator[Change]:
    """Yields the differences that can change the meaning of a value.

    With ``exact``, a harmless change of type is an error too, except within a set or an Iterable.
    """
    if sent is received or (path.in_result and path.is_untyped()):
        return
    if type(received) is Replay:  # isinstance is slow for a subclass of an abstract class
        received = received.items
    if type(sent) is Replay:
        sent = sent.items
        # When pydantic tries the members of a union again, it continues to read the iterators of a model.
        if isinstance(received, list) and len(received) < len(sent) and path.is_in_union():
            yield Change(path, TypeError(f"{path}: items would be lost; within a union, annotate them as a list"))
    if isinstance(sent, SEQUENCES) and isinstance(received, Iterator):  # a validator has made the iterator
        received = list(itertools.islice(received, len(sent) + 1))
    if isinstance(received, Items) and (isinstance(sent, Items | Set) or path.is_union()):
        exact = False
    is_garbled = path.in_result and _is_garbled(path, sent, received)
    if is_garbled and not _fits(path, sent):
        kind = type(sent).__name__
        yield Change(path, loss=f"{path}: the {kind} value does not fit its type, and {_describe_garbling(sent)}")
    elif error := _loss_of(path, sent, received):
        yield Change(path, error, is_garbled=is_garbled)
    elif type(sent) is not type(received) and (
        is_garbled or _is_mistaken(path, sent, received) or (exact and not _is_interchangeable(path, sent, received))
    ):
        old, new = ("list" if isinstance(value, Items) else type(value).__name__ for value in (sent, received))
        yield Change(path, TypeError(f"{path}: the {old} would arrive as {new}; {_EXACT}"), is_garbled=is_garbled)
    elif _is_record(sent) or _is_record(received):
        yield from _compare_fields(path, sent, received, exact)
    elif isinstance(sent, Mapping) and isinstance(received, Mapping):
        yield from _compare_entries(path, sent, received, exact)
    elif isinstance(sent, _COLLECTIONS) and isinstance(received, _COLLECTIONS):
        yield from _compare_items(path, sent, received, exact)
    elif type(sent) is type(received) and _differs(sent, received):
        if exact and isinstance(sent, _SCALARS):
            yield Change(path)
        elif not path.has_serializer():
            yield Change(path, may_be_normalized=True)


def find_generated(path: Place, first: object, second: object) -> set[str]:
    """Returns the paths at which the application's code gave two decodings of the same JSON different values."""
    return {
        str(change.path)
        for change in find_changes(path, first, second)
        if path.in_result or change.path.is_in_iterable()
        # Otherwise a default_factory has replaced a field that cannot be read back.
        if change.may_be_normalized
        or change.loss
        or any(hasattr(owner, "__post_init__") for owner in change.path.owners())
    }


def _compare_fields(path: Place, sent: Any, received: Any, exact: bool) -> Iterator[Change]:
    """Compares the fields that both values have. One of the values can be a dict, or have a base class."""
    record = received if _is_record(received) else sent
    old, new = _fields(sent), _fields(received)
    if old.keys() - new.keys() and (type(sent) is type(received) or (isinstance(sent, DICTS) and path.has_dict())):
        yield Change(path)
    for name in () if path.is_within(record) else old:
        if name in new and not _is_plain_and_equal(old[name], new[name]):
            field = path.attribute(record, name)
            renewed = _find_renewed(field, record, name) if path.in_result else set()
            for change in find_changes(field, old[name], new[name], exact):
                if renewed and str(change.path) in renewed:
                    change = Change(field, loss=f"{field} would get a new value when it is read; remove init=False")
                elif change.is_garbled and isinstance(sent, DICTS):  # it does not fit, but is meant to be converted
                    change = Change(change.path, loss=str(change.error))
                yield change._replace(may_be_normalized=False) if _may_be_unread(path, record, name) else change
            # Another type is usually harmless, but not if a default, such as None, has replaced the value.
            has_other_type = type(sent) is type(received) and type(old[name]) is not type(new[name])
            if has_other_type and _may_be_unread(path, record, name) and not field.is_untyped():
                yield Change(field)


def _find_renewed(path: Place, record: object, name: str) -> set[str]:
    """Returns the paths within a field with init=False at which its default_factory makes a time, an ID or the like."""
    field = getattr(record, "__dataclass_fields__", {}).get(name)
    if field is None or field.init or field.default_factory is dataclasses.MISSING or path.is_untyped():
        return set()
    made = field.default_factory()
    if isinstance(made, _SCALARS) and made:  # two readings of a coarse clock would be equal
        return {str(path)}
    return {str(change.path) for change in find_changes(path, made, field.default_factory())}


def _may_be_unread(path: Place, record: Any, name: str) -> bool:
    """Reports whether a field may have its default, or a computed value, instead of the value that was sent."""
    if isinstance(record, pydantic.BaseModel):
        return name not in record.model_fields_set
    return not record.__dataclass_fields__[name].init or path.has_one_way_alias(name)


def _compare_entries(path: Place, sent: Any, received: Any, exact: bool) -> Iterator[Change]:
    if len(received) != len(sent):
        if len(received) < len(sent) and _has_merged_keys(sent) and not (path.in_result and path.key().is_untyped()):
            yield Change(path, TypeError(f"{path}: an entry would be lost; two keys have the same text in JSON"))
        # pydantic chooses an Iterable from a union without reading its items, so it can choose a smaller TypedDict.
        loses_typed_key = any(key not in received and not path.value(key).is_untyped() for key in sent)
        fits_larger_member = path.has_dict() or (loses_typed_key and path.is_in_iterable())
        if path.has("typed-dict") and path.is_union() and fits_larger_member:
            yield Change(path, ValueError(f"{path} would lose a key by arriving as another member of the union"))
        is_filtered = not (loses_typed_key or path.has_dict()) if path.is_union() else path.is_in_validator()
        yield Change(path, may_be_normalized=not exact and is_filtered)
    for key, new_key in _pair_keys(sent, received):
        if key is not new_key:
            yield from find_changes(path.key(), key, new_key, exact)
        if not _is_plain_and_equal(value := sent[key], received[new_key]):
            yield from find_changes(path.value(key), value, received[new_key], exact)


def _compare_items(path: Place, sent: Any, received: Any, exact: bool) -> Iterator[Change]:
    if len(received) != len(sent):
        is_filtered = path.is_in_validator() or (isinstance(received, Set) and _may_merge(path.item(None), sent))
        yield Change(path, may_be_normalized=not exact and is_filtered and not path.is_union())
    if not isinstance(received, Set):
        for i, (value, new_value) in enumerate(zip(sent, received, strict=False)):
            if not _is_plain_and_equal(value, new_value):
                yield from find_changes(path.item(i), value, new_value, exact)
    elif sent != received:
        if exact and set(map(type, sent)) != set(map(type, received)):
            yield Change(path, TypeError(f"{path}: an element would arrive as another type; {_EXACT}"))
        old, new = ({json_of(element): element for element in elements} for elements in (sent, received))
        for text, new_text in _pair_keys(old, new):
            yield from find_changes(path.item(None), old[text], new[new_text])


def _may_merge(element: Place, sent: Iterable[object]) -> bool:
    """Reports whether items that become equal in a set are duplicates, as a UUID and its text are in a set[UUID]."""
    has_one_type = not (element.is_union() or element.is_untyped())
    return not isinstance(sent, Set) or (has_one_type and all(isinstance(item, _SCALARS) for item in sent))


def _pair_keys(sent: Mapping[Any, object], received: Mapping[Any, object]) -> list[tuple[Any, Any]]:
    """Pairs each key with itself, and the keys that have changed by their order."""
    lost, new = [key for key in sent if key not in received], [key for key in received if key not in sent]
    return [*zip(lost, new, strict=False), *((key, key) for key in sent if key in received)]


def _loss_of(path: Place, sent: object, received: Any) -> Exception | None:
    """Returns an error for what pydantic's own serializers lose, which would look like the application's intent."""
    if isinstance(sent, _SECRETS) and received not in (sent, sent.get_secret_value()):
        return TypeError(f"{path}: a secret would arrive masked; let the task look it up")
    # In a union within a model, pydantic writes bytes that are not UTF-8 in base64, but reads them as UTF-8.
    if isinstance(sent, bytes) and sent != received in (base64.b64encode(sent), base64.urlsafe_b64encode(sent)):
        return ValueError(
            f"{path}: the bytes would arrive as their base64 text; annotate them as bytes, or,"
            ' in a model, set both ser_json_bytes and val_json_bytes to "base64"'
        )
    if isinstance(sent, re.Pattern) and isinstance(received, re.Pattern) and sent.flags != received.flags:
        return ValueError(f"{path}: JSON does not keep the flags of a pattern; write them into it, as in (?i)")
    if isinstance(sent, (set, frozenset, *DICTS)) and type(received) is type(sent) and len(received) < len(sent):
        key = path.key() if isinstance(sent, DICTS) else path.item(None)
        if key.has("float") and any(type(n) is int and abs(n) > 2**53 and n not in received for n in sent):
            return TypeError(f"{path}: an entry would be lost; two numbers round to the same float")
    return None


def _is_garbled(path: Place, sent: object, received: object) -> bool:
    """Reports whether a secret arrives as asterisks, bytes arrive as base64, or a str is read as base64."""
    if isinstance(sent, _SECRETS):
        content = received.get_secret_value() if isinstance(received, _SECRETS) else received
        return content == MASK if isinstance(content, bytes) else str(content) == MASK.decode()
    if isinstance(sent, bytes | bytearray) and isinstance(received, str | bytes):
        text = received.encode(errors="replace") if isinstance(received, str) else received
        return sent != text in (base64.b64encode(sent), base64.urlsafe_b64encode(sent)) and not path.has_serializer()
    if isinstance(sent, str) and isinstance(received, bytes) and sent.encode(errors="replace") != received:
        # A validator or a model decodes a str only if the application has asked for that.
        return not (path.is_in_validator() or any(isinstance(owner, pydantic.BaseModel) for owner in path.owners()))
    return False


def _fits(path: Place, sent: object) -> bool:
    """Reports whether the annotation allows the type of a garbled value. Dataclasses do not check their fields."""
    return path.has_secret() if isinstance(sent, _SECRETS) else path.has_type_of(sent)


def _describe_garbling(sent: object) -> str:
    if isinstance(sent, _SECRETS):
        return "would arrive as asterisks"
    return "would be read as base64" if isinstance(sent, str) else "would arrive as base64 text"


def _is_mistaken(path: Place, sent: Any, received: Any) -> bool:
    """Reports whether a value arrives as a type that means something else. A result that does not fit is converted."""
    if isinstance(sent, type(received)) and (_is_record(sent) or sent == received):
        return False
    if path.is_union() and (path.is_valid or path.has_type_of(sent)):
        # Named tuples of different types can be equal.
        return not _is_interchangeable(path, sent, received) or (hasattr(sent, "_fields") and _is_named(received))
    if path.in_result:
        return False
    if _is_named(sent) and _is_named(received):
        return sent != received and _is_record(sent) and not _is_built_from(received, sent)
    if isinstance(received, bytes):
        return bool(sent != received)
    return isinstance(sent, bytes) and isinstance(received, str) and sent != received.encode()


def _is_built_from(model: object, source: object) -> bool:
    """Reports whether pydantic accepts the source for this model, as it accepts a Page for a Page[User]."""
    generic = getattr(model, "__pydantic_generic_metadata__", {}).get("origin")
    return isinstance(source, generic or ()) or bool(getattr(model, "model_config", {}).get("from_attributes"))


def _is_interchangeable(path: Place, sent: object, received: object) -> bool:
    if isinstance(sent, Decimal) and isinstance(received, float) and sent != received:  # pydantic allows it for a float
        return path.has_serializer() or not (path.is_union() and path.has("decimal"))
    kinds = (SEQUENCES, Mapping, Set)
    return any(isinstance(sent, kind) and isinstance(received, kind) for kind in kinds) or sent == received


def _has_merged_keys(sent: Mapping[object, object]) -> bool:
    """Reports whether different keys have the same text in JSON. A model may write bytes in either form."""
    keys = [key.encode(errors="surrogatepass").decode(errors="replace") if type(key) is str else key for key in sent]
    for mode in ("base64", "utf8"):
        with contextlib.suppress(TypeError, ValueError):  # such a key needs another mode, or a serializer of its own
            if len(pydantic_core.to_jsonable_python(dict.fromkeys(keys), bytes_mode=mode)) < len(sent):
                return True
    return False


def _is_plain_and_equal(sent: object, received: object) -> bool:
    return type(sent) in PLAIN and type(sent) is type(received) and sent == received


def _differs(sent: object, received: object) -> bool:
    has_equality = type(sent).__eq__ is not object.__eq__ or isinstance(sent, Enum)
    return has_equality and (sent != received) is True  # an array compares its elements


def _is_record(value: object) -> bool:
    return isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(type(value))


def _is_named(value: object) -> bool:
    """Reports whether the class of a value is a part of its meaning."""
    return _is_record(value) or isinstance(value, Enum) or hasattr(value, "_fields")


def _fields(value: Any) -> Mapping[str, object]:
    if _is_record(value):
        return {name: getattr(value, name, None) for name in field_names(value)}
    return value if isinstance(value, Mapping) else {"root": value}  # it may be the content of a RootModel


def field_names(value: Any) -> list[str]:
    """Returns the names of the fields of a dataclass, or of those that a model sends."""
    if isinstance(value, pydantic.BaseModel):
        declared = [name for name, field in type(value).model_fields.items() if not field.exclude]
        return [*declared, *(value.model_extra or ())]
    return [field.name for field in dataclasses.fields(value)]


def error_of(error: pydantic.ValidationError, *path: str) -> Exception:
    """Returns a TypeError if a value has the wrong type, and otherwise a ValueError."""
    is_about_type = any(problem["type"].endswith(("_type", "_instance_of")) for problem in error.errors())
    return (TypeError if is_about_type else ValueError)(describe(error, *path))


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
