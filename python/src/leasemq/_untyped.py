"""The JSON of a step's value whose function has no return annotation, such as a lambda or uuid.uuid4.

A number, a bool or None is stored as it is. Any other value is stored with its shape, as in
``{"$leasemq":"UUID","value":"..."}``, because its JSON alone does not tell a UUID from a str, or a tuple from a list.
The shape of a pydantic model, such as the answer of an SDK, names its class.
"""

from __future__ import annotations

import base64
import json
import sys
from collections.abc import Callable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from types import NoneType
from typing import TYPE_CHECKING, Any
from uuid import UUID
from zoneinfo import ZoneInfo

from ._message import to_json

if TYPE_CHECKING:
    from ._codec import Codec

_PREFIX = b'{"$leasemq":'
_BARE = (NoneType, bool, int, float)
_PLAIN = "json"  # the shape of a value that JSON keeps unchanged
_COLLECTIONS = {kind.__name__: kind for kind in (list, tuple, set, frozenset)}
_DICTS = {kind.__name__: kind for kind in (dict, frozendict)}
_SCALARS: dict[type, tuple[Callable[[Any], object], Callable[[Any], object]]] = {
    UUID: (str, UUID),
    Decimal: (str, Decimal),
    datetime: (datetime.isoformat, datetime.fromisoformat),
    date: (date.isoformat, date.fromisoformat),
    time: (time.isoformat, time.fromisoformat),
    timedelta: (timedelta.total_seconds, lambda seconds: timedelta(seconds=seconds)),
    bytes: (lambda data: base64.b64encode(data).decode(), base64.b64decode),
}
_READERS = {kind.__name__: read for kind, (_, read) in _SCALARS.items()}


class UntypedCodec:
    """It takes the place of a Codec, and raises TypeError or ValueError."""

    def __init__(self, codec_of_type: Callable[[object], Codec]) -> None:
        self._codec_of_type = codec_of_type

    def read_iterators(self, result: object, was_iterator: bool = False) -> object:
        """Without an annotation, only the value itself can be an iterator."""
        return result

    def encode_result(self, result: object) -> bytes:
        shape, value = self._split(result)
        return to_json(value if type(result) in _BARE else {"$leasemq": shape, "value": value})

    def decode_result(self, data: bytes) -> Any:
        stored = json.loads(data)
        if _has_shape(stored):
            return self._join(stored["$leasemq"], stored["value"])
        if type(stored) not in _BARE:
            raise ValueError("it was saved by a function with a return annotation, which is needed to decode it")
        return stored

    def _split(self, value: Any) -> tuple[object, object]:
        """Returns the shape of a value and its JSON form. It refuses subclasses, which would arrive as their base."""
        kind = type(value)
        if kind is str or kind in _BARE:
            return _PLAIN, value
        if kind is datetime and isinstance(value.tzinfo, ZoneInfo) and value.tzinfo.key:
            return ["datetime", value.tzinfo.key], value.isoformat()
        if kind in _SCALARS:
            return kind.__name__, _SCALARS[kind][0](value)
        is_dict = kind in _DICTS.values()
        if kind in _COLLECTIONS.values() or (is_dict and all(type(key) is str for key in value)):
            parts = [self._split(item) for item in (value.values() if is_dict else value)]
            shapes, items = [shape for shape, _ in parts], [item for _, item in parts]
            is_plain = kind in (list, dict) and all(shape == _PLAIN for shape in shapes)
            shape = _PLAIN if is_plain else [kind.__name__, *shapes]
            return shape, dict(zip(value, items, strict=True)) if is_dict else items
        if hasattr(kind, "__pydantic_fields__") and _find_model(kind.__module__, kind.__qualname__) is kind:
            data = self._codec_of_type(kind).encode_result(value, is_step=True)
            return ["model", kind.__module__, kind.__qualname__], json.loads(data)
        what = "dict whose keys are not str" if is_dict else kind.__name__
        raise TypeError(f"the function has no return annotation, which a {what} needs: call it from a def that has one")

    def _join(self, shape: Any, value: Any) -> Any:
        if isinstance(shape, str):
            return value if shape == _PLAIN else _READERS[shape](value)
        if shape[0] == "datetime":
            return datetime.fromisoformat(value).astimezone(ZoneInfo(shape[1]))
        if shape[0] == "model":
            if not (model := _find_model(*shape[1:])):
                raise ValueError(
                    f"the worker has not imported a model {'.'.join(shape[1:])}: give the function an annotation"
                )
            codec, data = self._codec_of_type(model), to_json(value)
            codec.refuse_renamed_field(data)
            return codec.decode_result(data)
        if shape[0] in _DICTS:
            return _DICTS[shape[0]](zip(value, map(self._join, shape[1:], value.values(), strict=True), strict=True))
        return _COLLECTIONS[shape[0]](map(self._join, shape[1:], value, strict=True))


def without_shape(data: bytes) -> bytes:
    """Returns the JSON of a saved value for a reader that knows its type, or needs none."""
    if data.startswith(_PREFIX) and _has_shape(stored := json.loads(data)):
        return to_json(stored["value"])
    return data


def _has_shape(stored: object) -> bool:
    return isinstance(stored, dict) and list(stored) == ["$leasemq", "value"]


def _find_model(module: str, name: str) -> Any:
    """Returns a pydantic model, or None. The names come from a saved value, so the module is never imported."""
    found: Any = sys.modules.get(module)
    for part in name.split("."):
        found = getattr(found, "__dict__", {}).get(part)
    return found if isinstance(found, type) and hasattr(found, "__pydantic_fields__") else None
