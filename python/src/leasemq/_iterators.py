"""Lets the codec read the items of an Iterable several times, although pydantic treats it as an iterator."""

from __future__ import annotations

import copy
import dataclasses
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import pydantic
from pydantic_core import core_schema

from ._compare import PLAIN, SEQUENCES, Items, Replay, error_of, field_names
from ._schema import Place, Schema

Target = Callable[[Any], Any]  # returns the object that receives the new iterators of a model


def read_iterators(path: Place, value: Any, kind: Callable[[Iterable[Any]], Any], target: Target | None) -> Any:
    """Returns the value with ``kind`` in place of each iterator. A container is copied only if an item changes."""
    # A field of a model can hold an iterator that is no part of an Iterable, such as a file.
    is_iterator = isinstance(value, Iterator) and (
        kind is not Replay or path.is_iterable() or (path.is_untyped() and path.is_in_iterable())
    )
    if not is_iterator and (isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(type(value))):
        return value if target is None or path.is_within(value) else _replay_fields(path, value, target)
    if isinstance(value, dict):
        read = {k: read_iterators(path.value(k), v, kind, target) for k, v in value.items() if type(v) not in PLAIN}
        if changed := {key: item for key, item in read.items() if item is not value[key]}:
            value = copy.copy(value)
            value.update(changed)
        return value
    if not is_iterator and not isinstance(value, SEQUENCES):
        return value
    try:
        unread = value.items if isinstance(value, Replay) else value
        items = [
            item if type(item) in PLAIN else read_iterators(path.item(i), item, kind, target)
            for i, item in enumerate(unread)
        ]
    except pydantic.ValidationError as error:
        raise error_of(error, str(path)) from None
    if is_iterator:
        return kind(items)
    if all(new is old for new, old in zip(items, value, strict=True)):
        return value
    return deque(items, value.maxlen) if isinstance(value, deque) else getattr(value, "_make", type(value))(items)


def _replay_fields(path: Place, model: Any, target: Target) -> Any:
    """Replaces the iterators of a model or a dataclass, which encoding would exhaust, with ones that keep their items.

    A list would not do, because pydantic applies the serializers of an Iterable's items only to an iterator.
    """
    changed = {}
    for name in field_names(model):
        place, value = path.attribute(model, name), getattr(model, name, None)
        if not place.is_untyped() and (read := read_iterators(place, value, Replay, target)) is not value:
            changed[name] = read
    if changed:
        model = target(model)
    for name, read in changed.items():
        if isinstance(model, pydantic.BaseModel):  # the class can be frozen
            extra = model.model_extra or {}
            (extra if name in extra else vars(model))[name] = read
        else:
            object.__setattr__(model, name, read)
    return model


def copy_of(model: Any) -> Any:
    """Returns a shallow copy. For a dataclass, copy.copy would call the application's __getattr__ and __getstate__."""
    if hasattr(type(model), "__del__"):  # a copy would release the resources of the original
        return model
    if isinstance(model, pydantic.BaseModel):
        return copy.copy(model)
    new = model.__class__.__new__(type(model))
    for name in field_names(model):
        object.__setattr__(new, name, getattr(model, name, None))
    if type(model).__dictoffset__:
        vars(new).update(vars(model))
    return new


def validating_at_once(schema: dict[str, Any]) -> Schema:
    """Changes the schema of an Iterable so that a union does not choose it without reading its items."""
    items: Any = {key: value for key, value in schema.items() if key != "ref"} | {"type": "list"}
    read = core_schema.no_info_before_validator_function(lambda v: list(v) if isinstance(v, Iterable) else v, items)
    return core_schema.no_info_after_validator_function(Items, read, ref=schema.get("ref"))


def writing_items(schema: dict[str, Any]) -> Schema:
    """Changes the schema of an Iterable so that what was read from an iterator is serialized as one."""

    def write(value: Any, handler: Callable[[Any], Any]) -> Any:
        value = value.items if isinstance(value, Replay) else value
        return list(handler(iter(value))) if isinstance(value, Items) else handler(value)

    inner: Any = {key: value for key, value in schema.items() if key not in ("ref", "serialization")}
    inner |= {"serialization": core_schema.wrap_serializer_function_ser_schema(write, schema=dict(inner))}
    # The outer schema only keeps the application's own serializer around the new one.
    return core_schema.no_info_before_validator_function(
        iter, inner, ref=schema.get("ref"), serialization=schema.get("serialization")
    )
