"""The JSON of a task's arguments and result, by the annotations of its function. Only this module needs pydantic."""

from __future__ import annotations

import base64
import dataclasses
import typing
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sized
from datetime import date, timedelta
from enum import Enum
from functools import partial
from numbers import Number
from types import NoneType, UnionType
from typing import Any, Literal
from uuid import UUID

import pydantic
from typing_extensions import NotRequired, TypedDict

from ._message import to_json

_MAX_SHOWN_ERRORS = 3
_CONFIG = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")
_EXACT = "its annotation must be exact and unambiguous"
_SEQUENCES = (list, tuple, deque)
_SCALARS = (str, bytes, Number, date, timedelta, Enum, UUID)
_SECRETS = (pydantic.Secret, pydantic.SecretStr, pydantic.SecretBytes)


class Codec:
    """Its methods raise TypeError or ValueError for a value that does not fit. The texts contain no values."""

    def __init__(self, function: Callable[..., object], required: Iterable[str], optional: Iterable[str]) -> None:
        """Raises NameError if an annotation is not defined yet, and TypeError if its type has no JSON form."""
        hints = typing.get_type_hints(function, include_extras=True)
        parameters = {name: hints.get(name, Any) for name in required}
        parameters |= {name: NotRequired[hints.get(name, Any)] for name in optional}
        result = hints.get("return", Any)
        self._arguments = _Fields(parameters, "forbid")
        self._result = _Fields({"result": Any if result is typing.NoReturn else result}, "ignore")
        self.has_optional_result = _is_optional(result)
        self.decode_arguments = self._arguments.decode

    def encode_arguments(self, arguments: dict[str, Any]) -> bytes:
        """Refuses arguments that the worker would refuse, or would get with another meaning."""
        checked = self._arguments.check(arguments)
        body = to_json(self._arguments.encode(arguments))
        received = self._arguments.decode(body)
        changed = [path for name, value in checked.items() for path in _changes(name, value, received[name])]
        # A serializer may lose precision on purpose. Its output then stays the same in a second pass.
        if changed and self._arguments.encode(checked) != self._arguments.encode(received):
            raise ValueError(
                f"{changed[0]} would arrive with another value; validators and __post_init__ run again in the worker,"
                " so they must not change their own output"
            )
        return body

    def encode_result(self, result: object) -> bytes:
        return to_json(self._result.encode({"result": result})["result"])

    def decode_result(self, data: bytes) -> Any:
        return self._result.decode(b'{"result":%b}' % data)["result"]


class _Fields:
    """A JSON object with typed fields. ``unknown`` says what decode does with other fields, at any depth."""

    def __init__(self, fields: dict[str, Any], unknown: Literal["forbid", "ignore"]) -> None:
        # The configuration of a TypedDict does not reach the serializer, and TypeAdapter accepts none for a bare one.
        new_class: Any = TypedDict
        new_type: Any = typing.NewType
        config: pydantic.ConfigDict = {**_CONFIG, "extra": unknown}
        try:
            self._adapter = pydantic.TypeAdapter(new_type("Fields", new_class("Fields", fields)), config=config)
            self._adapter.rebuild(raise_errors=True)
        except pydantic.PydanticUserError as error:
            problem = error.message.partition(". Set `arbitrary_types_allowed")[0]
            raise TypeError(f"an annotation has no JSON form: {problem}") from None
        # Models ignore unknown fields by default. The override would also reach a model that is meant to keep them.
        self._unknown = None if _keeps_unknown_fields(self._adapter.core_schema) else unknown
        self._validate_json = self._adapter.validator.validate_json

    def check(self, values: dict[str, Any]) -> dict[str, Any]:
        try:
            checked: dict[str, Any] = self._adapter.validate_python(values, strict=True, by_alias=False, by_name=True)
        except pydantic.ValidationError as error:
            wrong_type = any(e["type"].endswith(("_type", "_instance_of")) for e in error.errors())
            raise (TypeError if wrong_type else ValueError)(_describe(error)) from None
        return checked

    def encode(self, values: dict[str, Any]) -> Any:
        """Returns only values that JSON has."""
        dump = partial(self._adapter.dump_python, values, by_alias=True, round_trip=True, warnings=False)
        encoded = dump(mode="json")
        return _with_standard_base64(dump(mode="python"), encoded)

    def decode(self, data: bytes) -> dict[str, Any]:
        try:
            values: dict[str, Any] = self._validate_json(data, extra=self._unknown)
        except pydantic.ValidationError as error:
            raise ValueError(_describe(error)) from None
        return values


def _is_optional(annotation: object) -> bool:
    origin, members = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return _is_optional(members[0])
    return origin in (typing.Union, UnionType) and NoneType in members


def _keeps_unknown_fields(schema: object) -> bool:
    if isinstance(schema, dict):
        return schema.get("extra_fields_behavior") == "allow" or any(map(_keeps_unknown_fields, schema.values()))
    return isinstance(schema, list | tuple) and any(map(_keeps_unknown_fields, schema))


def _with_standard_base64(value: object, encoded: Any) -> Any:
    """Changes the alphabet of encoded bytes. pydantic writes the URL-safe one, which Go and most others cannot read."""
    if isinstance(value, bytes) and encoded == base64.urlsafe_b64encode(value).decode():
        return base64.b64encode(value).decode()
    if isinstance(encoded, dict) and isinstance(value, dict) and len(value) == len(encoded):
        return dict(zip(encoded, map(_with_standard_base64, value.values(), encoded.values()), strict=True))
    if isinstance(encoded, list) and isinstance(value, set | frozenset):  # the two may differ in their order
        originals = {base64.urlsafe_b64encode(v).decode(): v for v in value if isinstance(v, bytes)}
        return [_with_standard_base64(originals.get(e), e) if isinstance(e, str) else e for e in encoded]
    if isinstance(encoded, list) and isinstance(value, _SEQUENCES) and len(value) == len(encoded):
        return list(map(_with_standard_base64, value, encoded))
    return encoded


def _changes(path: str, sent: object, received: object) -> Iterator[str]:
    """Yields the paths of the values that differ.

    Raises TypeError if JSON loses a type, as for a datetime without an annotation. A tuple may become a list.
    """
    if isinstance(sent, Sized) and isinstance(received, Sized) and len(sent) != len(received):
        yield path
    if isinstance(sent, _SECRETS) and sent != received:
        raise TypeError(f"{path}: a secret would arrive masked; let the task look it up")
    if isinstance(sent, dict) and isinstance(received, dict):
        for (key, value), (new_key, new_value) in zip(sent.items(), received.items(), strict=False):
            yield from _changes(f"a key of {path}", key, new_key)
            yield from _changes(f"{path}.{key}", value, new_value)
    elif isinstance(sent, _SEQUENCES) and isinstance(received, _SEQUENCES):
        for i, (value, new_value) in enumerate(zip(sent, received, strict=False)):
            yield from _changes(f"{path}.{i}", value, new_value)
    elif isinstance(sent, set | frozenset) and isinstance(received, set | frozenset):
        if sent != received and set(map(type, sent)) != set(map(type, received)):
            raise TypeError(f"{path}: an element would arrive as another type; {_EXACT}")
    elif type(sent) is type(received):
        if isinstance(sent, _SCALARS) and sent != received:
            yield path
        for name in _field_names(sent):
            yield from _changes(f"{path}.{name}", getattr(sent, name, None), getattr(received, name, None))
    elif sent != received:
        raise TypeError(f"{path}: the {type(sent).__name__} would arrive as {type(received).__name__}; {_EXACT}")


def _field_names(value: object) -> list[str]:
    if isinstance(value, pydantic.BaseModel):
        declared = [name for name, field in type(value).model_fields.items() if not field.exclude]
        return [*declared, *(value.model_extra or ())]
    return [field.name for field in dataclasses.fields(value)] if dataclasses.is_dataclass(value) else []


def _describe(error: pydantic.ValidationError) -> str:
    problems = []
    for problem in error.errors()[:_MAX_SHOWN_ERRORS]:
        place = ".".join(map(str, problem["loc"]))
        text = "unknown name" if problem["type"] == "extra_forbidden" else problem["msg"]
        problems.append(f"{place}: {text}" if place else text)
    text = "; ".join(problems)
    return text if text.isprintable() else repr(text)  # the sender has chosen the names
