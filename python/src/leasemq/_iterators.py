"""Lets the codec read the items of an Iterable several times, although pydantic treats it as an iterator."""

from __future__ import annotations

import copy
import dataclasses
import typing
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any, Literal

import pydantic
from pydantic_core import PydanticKnownError, SchemaValidator, core_schema

from ._compare import DICTS, PLAIN, SEQUENCES, Items, Replay, error_of, field_names
from ._schema import Place, Schema, Schemas, rewrite

_LAZY_ITEMS = type(SchemaValidator(core_schema.generator_schema()).validate_python(()))  # pydantic does not export it

Models = Literal["skip", "change", "copy"]


class IteratorReader:
    """Reads the iterators of one value. ``models`` says what it does with a model or a dataclass that has some."""

    def __init__(self, models: Models) -> None:
        self._models = models
        self._seen: dict[int, tuple[object, list[Any]]] = {}  # holds each iterator, so that its id is not reused
        self._uncopied: set[int] = set()

    def read(self, path: Place, value: Any, kind: Callable[[Iterable[Any]], Any]) -> Any:
        """Returns the value with ``kind`` in place of each iterator. A container is copied only if an item changes."""
        # A field of a model can hold an iterator that is no part of an Iterable, such as a file.
        is_iterator = isinstance(value, Iterator) and (
            kind is not Replay or path.has("generator") or (path.is_untyped() and path.is_in_iterable())
        )
        if not is_iterator and (isinstance(value, pydantic.BaseModel) or dataclasses.is_dataclass(type(value))):
            return value if self._models == "skip" or path.is_within(value) else self._replay_fields(path, value)
        if isinstance(value, DICTS):
            read = {k: self.read(path.value(k), v, kind) for k, v in value.items() if type(v) not in PLAIN}
            if changed := {key: item for key, item in read.items() if item is not value[key]}:
                value = copy.copy(value)
                if isinstance(value, frozendict):
                    return value | changed
                value.update(changed)
            return value
        if not is_iterator and not isinstance(value, SEQUENCES):
            return value
        items = self._read_items(path, value, kind)
        if is_iterator:
            return kind(items)
        if all(new is old for new, old in zip(items, value, strict=True)):
            return value
        return deque(items, value.maxlen) if isinstance(value, deque) else getattr(value, "_make", type(value))(items)

    def _read_items(self, path: Place, value: Any, kind: Callable[[Iterable[Any]], Any]) -> list[Any]:
        """The copies of a model share the iterator that pydantic made for it, so each of them gets all its items.

        An iterator of the application is read again wherever it occurs, because a cursor can have new rows by then.
        """
        _, earlier = self._seen.get(id(value), (None, []))
        unread = value.items if isinstance(value, Replay) else value
        if earlier and type(value) is _LAZY_ITEMS:
            unread = earlier
        try:
            items = [v if type(v) in PLAIN else self.read(path.item(i), v, kind) for i, v in enumerate(unread)]
        except pydantic.ValidationError as error:
            raise error_of(error, str(path)) from None
        if earlier and not items and kind is Replay:  # as after dataclasses.replace
            raise ValueError(f"{path}: items would be lost, because the iterator occurs twice; use a list")
        if items and isinstance(value, Iterator):
            self._seen[id(value)] = value, items
        return items

    def _replay_fields(self, path: Place, model: Any) -> Any:
        """Replaces the iterators of a model, which encoding would exhaust, with ones that keep their items.

        A list would not do, because pydantic applies the serializers of an Iterable's items only to an iterator.
        """
        changed = {}
        for name in field_names(model):
            place, value = path.attribute(model, name), getattr(model, name, None)
            if not place.is_untyped() and (read := self.read(place, value, Replay)) is not value:
                changed[name] = read
        if changed and self._models == "copy":
            model = self._copy(path, model)
        for name, read in changed.items():
            if isinstance(model, pydantic.BaseModel):  # the class can be frozen
                extra = model.model_extra or {}
                (extra if name in extra else vars(model))[name] = read
            else:
                object.__setattr__(model, name, read)
        return model

    def _copy(self, path: Place, model: Any) -> Any:
        """Returns a shallow copy. For a dataclass, copy.copy would call its own __getattr__ and __getstate__."""
        if hasattr(type(model), "__del__"):  # a copy would release the resources of the original
            if id(model) in self._uncopied:
                raise ValueError(f"{path}: an object with __del__ and an iterator may occur only once; use a list")
            self._uncopied.add(id(model))
            return model
        if isinstance(model, pydantic.BaseModel):
            return copy.copy(model)
        new = model.__class__.__new__(type(model))
        for name in field_names(model):
            object.__setattr__(new, name, getattr(model, name, None))
        if type(model).__dictoffset__:
            vars(new).update(vars(model))
        return new


def with_lists_in_unions(schemas: Schemas) -> Any:
    """Returns a schema in which an Iterable in a union does not take the values of the other members, or None.

    pydantic takes a str, a dict or a model for an Iterable without looking at its items.
    """
    seen: dict[int, Schema] = {}
    nested = [part for part in schemas.parts if part["type"] == "union"]
    while members := schemas.alternatives(nested, seen):  # Iterable[Iterable[int]] would take a list of strings
        nested = [items for member in members if isinstance(items := member.get("items_schema"), dict)]
    iterables = {key for key, part in seen.items() if part["type"] == "generator"}

    def change(old: Schema, new: dict[str, Any]) -> Schema:
        if id(old) not in iterables:
            return new
        ref, inner = new.pop("ref", None), typing.cast(Any, new)
        in_python = core_schema.no_info_before_validator_function(_refuse_other_members, inner)
        return core_schema.json_or_python_schema(inner | {"type": "list"}, in_python, ref=ref)

    return rewrite(schemas.root, change) if iterables else None


def _refuse_other_members(value: object) -> object:
    if isinstance(value, str | bytes | Mapping | pydantic.BaseModel):
        raise PydanticKnownError("list_type")
    return value


def with_item_writers(schema: Schema) -> Any:
    """Returns a copy of a core schema in which _writing_items has changed the schema of each Iterable."""
    return rewrite(schema, lambda old, new: _writing_items(new) if old.get("type") == "generator" else new)


def _writing_items(schema: dict[str, Any]) -> Schema:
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
