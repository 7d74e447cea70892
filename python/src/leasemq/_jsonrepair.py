"""Rewrites JSON that pydantic would misread, guided by the core schema of the type that it is read as.

pydantic writes a field under its serialization alias, but reads it only under its validation alias. It also reads every
number with a fraction as a float, even for a Decimal. And it writes a dataclass's field with init=False, but refuses to
read it. Finally, it takes the nanoseconds of Go's time.Duration for seconds, which cannot be repaired and is refused.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from decimal import Decimal
from typing import Any, NamedTuple

from ._schema import ANY, Schema, Schemas, fields_of, of_item

# A float keeps 15 digits, and exponents of two digits. A match within a string only costs time.
_MAYBE_INEXACT = re.compile(rb"\d[\d.]{15}|\d[eE][-+]?\d{3}")
# As nanoseconds this is a millisecond, and as seconds more than 11 days.
_MIN_AMBIGUOUS_DURATION = 1_000_000
_MAYBE_AMBIGUOUS = re.compile(rb"\d{7}")
_READERS_OF_JSON = ("function-before", "function-wrap", "function-plain")


class _Number(str):
    """The text of a JSON number with a fraction or an exponent."""


class _Field(NamedTuple):
    written_as: str
    read_as: list[str]
    schema: Schema
    is_derived: bool  # the constructor computes it


class JsonRepair:
    """Repairs the JSON of one type. It follows all members of a union at once, and leaves what they disagree on."""

    def __init__(self, schemas: Schemas) -> None:
        self._schemas, parts = schemas, schemas.parts
        self._fields: dict[int, dict[str, _Field]] = {}  # by the id of a schema, and each key that the field can have
        for part in parts:
            for inner in schemas.alternatives([part]) if "config" in part else [part]:
                if inner["type"] in ("model-fields", "dataclass-args", "typed-dict") and id(inner) not in self._fields:
                    self._fields[id(inner)] = _fields_by_key(inner, part.get("config", {}))
        self._has_decimals = any(part["type"] == "decimal" for part in parts)
        self._has_durations = any(part["type"] == "timedelta" for part in parts)
        self.has_unreadable_keys = any(
            field.is_derived or field.written_as not in field.read_as
            for fields in self._fields.values()
            for field in fields.values()
        )

    def __call__(self, data: bytes) -> bytes:
        """Raises ValueError for a number that would be rounded, or whose unit is unknown."""
        if self._has_durations and _MAYBE_AMBIGUOUS.search(data):
            with suppress(json.JSONDecodeError, UnicodeDecodeError, RecursionError):  # pydantic reports it
                self._map_ambiguous(json.loads(data), [self._schemas.root], "", _refuse_duration)
        if not self.has_unreadable_keys and not (self._has_decimals and _MAYBE_INEXACT.search(data)):
            return data
        try:
            value = json.loads(data.decode(), parse_float=_Number)
        except ValueError, RecursionError:
            return data  # pydantic reports it
        return json.dumps(self._repair(value, [self._schemas.root], "")).encode()

    def mark_seconds(self, encoded: dict[str, Any]) -> Any:
        """Adds a decimal point to each integer that stands for a timedelta, and that a reader would refuse."""
        if not self._has_durations:
            return encoded
        return self._map_ambiguous(encoded, [self._schemas.root], "", lambda seconds, _: float(seconds))

    def _map_ambiguous(self, value: Any, schemas: list[Schema], path: str, f: Callable[[int, str], float]) -> object:
        """Replaces each duration whose unit is unknown with what ``f`` returns for it and its path."""
        if not isinstance(value, dict | list) and not (type(value) is int and abs(value) >= _MIN_AMBIGUOUS_DURATION):
            return value
        layers: dict[int, Schema] = {}
        schemas = self._schemas.alternatives(schemas, layers)
        if any(layer["type"] in _READERS_OF_JSON for layer in layers.values()):
            return value  # the application knows the unit
        if isinstance(value, dict):
            models = [self._fields[id(schema)] for schema in schemas if id(schema) in self._fields]
            members = {}
            for key, member in value.items():
                inner = [model[key].schema for model in models if key in model] + _of_any_key(schemas)
                inner += self._of_extra_key(schemas, key)
                members[key] = self._map_ambiguous(member, inner, f"{path}{key}.", f)
            return members
        if isinstance(value, list):
            return [self._map_ambiguous(item, of_item(schemas, i), f"{path}{i}.", f) for i, item in enumerate(value)]
        types = {schema["type"] for schema in schemas}
        has_own_form = types & {"int", "float", "any"} or any("serialization" in layer for layer in layers.values())
        return f(value, path[:-1]) if "timedelta" in types and not has_own_form else value

    def _repair(self, value: object, schemas: list[Schema], path: str) -> object:
        if not isinstance(value, dict | list | _Number):
            return value
        schemas = self._schemas.alternatives(schemas)
        if isinstance(value, dict):
            return self._repair_object(value, schemas, path)
        if isinstance(value, list):
            return [self._repair(item, of_item(schemas, i), f"{path}{i}.") for i, item in enumerate(value)]
        types = {schema["type"] for schema in schemas}
        if "decimal" not in types or types & {"float", "any"} or _fits_a_float(value):
            return float(value)
        if "str" in types:
            raise ValueError(f"{path[:-1]}: the number would be rounded, because the annotation also allows a str")
        return str(value)

    def _repair_object(self, members: dict[str, object], schemas: list[Schema], path: str) -> dict[str, object]:
        models = [self._fields[id(schema)] for schema in schemas if id(schema) in self._fields]
        of_any_key = _of_any_key(schemas)
        repaired = {}
        for key, value in members.items():
            fields = [model[key] for model in models if key in model]
            if fields and not of_any_key and all(field.is_derived for field in fields):
                continue
            if fields and not of_any_key and not any(key in field.read_as for field in fields):
                key = next((name for name in fields[0].read_as[:1] if name not in members), key)
            inner = [field.schema for field in fields] + of_any_key + self._of_extra_key(schemas, key)
            repaired[key] = self._repair(value, inner, f"{path}{key}.")
        return repaired

    def _of_extra_key(self, schemas: list[Schema], key: str) -> list[Schema]:
        """Returns the schemas that read a key which is no field, such as the extra_items of a TypedDict."""
        return [s["extras_schema"] for s in schemas if "extras_schema" in s and key not in self._fields.get(id(s), ())]


def _refuse_duration(_: int, path: str) -> float:
    raise ValueError(
        f"{path}: the integer may be seconds or Go's nanoseconds; send a task.Duration from Go, or seconds with a"
        " decimal point"
    )


def _of_any_key(schemas: list[Schema]) -> list[Schema]:
    return [s.get("values_schema", ANY) for s in schemas if "keys_schema" in s or s["type"] in ("dict", "any")]


def _fields_by_key(schema: Schema, config: Mapping[str, Any]) -> dict[str, _Field]:
    fields = []
    for name, field in fields_of(schema).items():
        alias = field.get("validation_alias", name) if config.get("validate_by_alias", True) else name
        paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
        read_as = [path[0] for path in paths if len(path) == 1] + ([name] if config.get("validate_by_name") else [])
        fields.append(
            _Field(field.get("serialization_alias", name), read_as, field["schema"], field.get("init") is False)
        )
    return {field.written_as: field for field in fields} | {key: field for field in fields for key in field.read_as}


def _fits_a_float(text: str) -> bool:
    try:
        return Decimal(text) == Decimal(repr(float(text)))
    except ArithmeticError:  # the exponent is too large even for a Decimal
        return False
