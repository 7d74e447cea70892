"""Finds the parts of pydantic's core schema that describe a part of a value. It follows all members of a union."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

type Schema = Mapping[str, Any]

ANY: Schema = {"type": "any"}
NOT_SCHEMAS = ("metadata", "default", "serialization", "expected", "members")  # these hold the application's values
_JSON_SCALARS = {"str", "int", "float", "bool", "none"}
_DISTINCT_IN_JSON = {"str", "int", "bool", "uuid", "date"}
_STAMPS = {"str", "bytes", "int", "float", "decimal", "uuid", "date", "time", "datetime", "timedelta"}


class Schemas:
    """The core schema of one type, and all the schemas and fields within it."""

    def __init__(self, root: Schema) -> None:
        self.root = root
        self.parts = list(_parts_of(root))
        self._by_ref = {part["ref"]: part for part in self.parts if "ref" in part}

    def allow_changes(self) -> bool:
        """Reports whether a value of this type can arrive with another meaning."""
        return any(map(self._allows_changes, _parts_of(self.root, (*NOT_SCHEMAS, "python_schema"))))

    def have_bytes_outside_models(self) -> bool:
        """Reports whether the codec reads a str as base64 somewhere. A model follows its own configuration."""
        in_models = {id(each) for part in self.parts if part["type"] == "model" for each in _parts_of(part)}
        return any(part["type"] == "bytes" and id(part) not in in_models for part in self.parts)

    def _allows_changes(self, part: Schema) -> bool:
        kind, config = part["type"], part.get("config", {})
        if kind == "union" or callable(part.get("discriminator")):
            return "mode" in part or any(each["type"] not in _JSON_SCALARS for each in self.alternatives([part]))
        if keys := part.get("items_schema" if kind in ("set", "frozenset") else "keys_schema"):
            return keys["type"] not in _DISTINCT_IN_JSON and (kind, keys["type"]) != ("dict", "any")
        if kind.startswith("function"):  # pydantic's own validators of URLs and email addresses only normalize
            return getattr(part["function"]["function"], "__module__", None) != "pydantic.networks"
        runs_code = part.get("post_init") or part.get("custom_init")
        return bool(runs_code) or kind == "generator" or config.get("ser_json_bytes") != config.get("val_json_bytes")

    def alternatives(self, schemas: Iterable[Schema], seen: dict[int, Schema] | None = None) -> list[Schema]:
        """Returns the schemas that can read a value. ``seen`` also gets the unions, validators and classes around."""
        seen = {} if seen is None else seen
        return [each for schema in schemas for each in self._unwrap(schema, seen)]

    def members(self, schemas: Iterable[Schema]) -> list[Schema]:
        """Is like alternatives, but counts a type with several forms, such as Path, as one."""
        layers: dict[int, Schema] = {}
        found = self.alternatives(schemas, layers)
        for layer in reversed(layers.values()):
            if "lax_schema" in layer or "json_schema" in layer:
                forms: dict[int, Schema] = {}
                self.alternatives([layer], forms)
                found = [each for each in found if id(each) not in forms] + [layer]
        return found

    def _unwrap(self, schema: Schema, seen: dict[int, Schema]) -> Iterator[Schema]:
        if id(schema) in seen:
            return
        seen[id(schema)] = schema
        if "schema_ref" in schema:
            inner = [self._by_ref.get(schema["schema_ref"], ANY)]
        elif choices := schema.get("choices"):
            inner = [
                c[0] if isinstance(c, tuple) else c
                for c in (choices.values() if "discriminator" in schema else choices)
            ]
        elif "steps" in schema:
            inner = schema["steps"][:1]
        else:
            inner = [
                schema[key] for key in ("schema", "json_schema", "lax_schema", "arguments_schema") if key in schema
            ]
        if not inner or schema["type"] in ("arguments", "json"):
            yield schema
            return
        for each in inner:
            yield from self._unwrap(each, seen)


class Place:
    """A part of the arguments or of a result. Its str is its path. Its schemas are looked up only when needed."""

    def __init__(self, path: str, schemas: Schemas, find: Callable[[], list[Schema]], in_result: bool) -> None:
        self._path, self._all, self._find, self.in_result = path, schemas, find, in_result
        self._found: list[Schema] | None = None
        self._parent: Place | None = None
        self.is_valid = False  # the values here are known to fit the annotation
        self._owner: object = None  # the model or dataclass, if this is the place of one of its fields

    @classmethod
    def of_field(cls, name: str, schemas: Schemas, in_result: bool) -> Place:
        """Returns the place of a field of the TypedDict that ``schemas`` describe."""
        return cls(name, schemas, lambda: _of_key(schemas.alternatives([schemas.root]), name), in_result)

    def as_valid(self) -> Place:
        """Returns this place for a value that has passed validation."""
        place = copy.copy(self)
        place.is_valid = True
        return place

    def __str__(self) -> str:
        return self._path

    def is_untyped(self) -> bool:
        """Reports whether the annotation promises no type here, as Any and object do."""
        return any(schema["type"] == "any" for schema in self._schemas())

    def has(self, schema_type: str) -> bool:
        """Reports whether the annotation allows a type of core schema here. That of an Iterable is "generator"."""
        return any(schema["type"] == schema_type for schema in self._schemas())

    def has_dict(self) -> bool:
        """Reports whether the annotation allows a dict with any keys here."""
        return self.has("dict") or self.has("frozendict")

    def has_type_of(self, value: object) -> bool:
        """Reports whether the annotation names the value here, or its class, or a base of that."""
        members = self._all.members(self._find())
        if any(
            type(value) is type(each) and value == each for member in members for each in member.get("expected", ())
        ):
            return True
        if type(value) is str:  # a type that is read from a str, such as Path, has that schema too
            return any(member["type"] == "str" for member in members)
        named = [layer.get("cls") or layer.get("function") or layer["type"] for layer in self._layers()]
        named += ["dict"] * ("typed-dict" in named)
        return any(base in named or base.__name__.lower() in named for base in type(value).__mro__)

    def has_one_way_alias(self, name: str) -> bool:
        """Reports whether a field of the dataclass at this place is written and read under different names."""
        fields = [fields_of(s).get(name, {}) for s in self._schemas() if s["type"] == "dataclass-args"]
        return any(field.get("validation_alias") != field.get("serialization_alias") for field in fields)

    def has_secret(self) -> bool:
        """Reports whether the annotation names one of pydantic's secrets here, which only their serializer shows."""
        serializers = (layer.get("serialization", {}).get("function") for layer in self._layers())
        return any("secret" in getattr(serializer, "__name__", "") for serializer in serializers)

    def has_serializer(self) -> bool:
        return any("serialization" in layer for layer in self._layers())

    def is_in_validator(self) -> bool:
        """Reports whether a function of the application validates this place, or a place around it."""
        functions = (layer["function"]["function"] for layer in self._layers() if layer["type"].startswith("function"))
        is_here = any(not str(getattr(each, "__module__", "")).startswith("pydantic") for each in functions)
        return is_here or (self._parent is not None and self._parent.is_in_validator())

    def is_in_iterable(self) -> bool:
        """Reports whether this place is an item of an Iterable, or a part of such an item."""
        return self._parent is not None and (self._parent.has("generator") or self._parent.is_in_iterable())

    def is_within(self, model: object) -> bool:
        """Reports whether the path to this place leads through the model, as it does for a reference to a parent."""
        return self._owner is model or (self._parent is not None and self._parent.is_within(model))

    def owners(self) -> list[object]:
        """Returns the models and dataclasses that the path to this place leads through."""
        outer = [] if self._parent is None else self._parent.owners()
        return outer if self._owner is None else [*outer, self._owner]

    def is_union(self) -> bool:
        """Reports whether the annotation has a choice of types here, apart from None."""
        return len(self._all.members(self._find())) > 1

    def is_in_union(self) -> bool:
        """Reports whether the annotation has a choice of types here, or at a place around this one."""
        return self.is_union() or (self._parent is not None and self._parent.is_in_union())

    def item(self, index: int | None) -> Place:
        """An element of a set has no index."""
        path = self._path if index is None else f"{self}.{index}"
        return self._child(path, lambda: of_item(self._schemas(), index or 0))

    def key(self) -> Place:
        return self._child(
            f"a key of {self}", lambda: [s["keys_schema"] for s in self._schemas() if "keys_schema" in s]
        )

    def value(self, key: object) -> Place:
        return self._child(f"{self}.{key}", lambda: _of_key(self._schemas(), key))

    def attribute(self, model: object, name: str) -> Place:
        """Returns the place of a field of a model or a dataclass."""

        def find() -> list[Schema]:
            owner = type(model)
            if getattr(owner, "__pydantic_root_model__", False):
                return self._schemas()
            classes = [s for s in self._schemas() if s["type"] in ("model-fields", "dataclass-args")]
            own = [s for s in classes if owner.__name__ in (s.get("model_name"), s.get("dataclass_name"))] or classes
            return _of_field(own, name) or [s.get("extras_schema", ANY) for s in own]

        return self._child(f"{self}.{name}", find, model)

    def _child(self, path: str, find: Callable[[], list[Schema]], owner: object = None) -> Place:
        child = Place(path, self._all, find, self.in_result)
        child._parent, child._owner, child.is_valid = self, owner, self.is_valid
        return child

    def _layers(self) -> Iterable[Schema]:
        layers: dict[int, Schema] = {}
        self._all.alternatives(self._find(), layers)
        return layers.values()

    def _schemas(self) -> list[Schema]:
        if self._found is None:
            self._found = self._all.alternatives(self._find())
        return self._found


def fields_of(schema: Schema) -> Mapping[str, Schema]:
    """Returns the fields of a model, a dataclass or a TypedDict by name."""
    declared = schema["fields"]
    return declared if isinstance(declared, dict) else {field["name"]: field for field in declared}


def with_stamps_read(schemas: Schemas) -> Any:
    """Returns a schema that also reads the times and IDs which a factory gives to fields with init=False, or None."""
    stamps = {
        id(field)
        for part in schemas.parts
        if part["type"] == "dataclass"
        for arguments in schemas.alternatives([part])
        for field in arguments.get("fields", ())
        if field.get("init") is False and _is_stamp(schemas, field, part.get("post_init", False))
    }
    return (
        rewrite(schemas.root, lambda old, new: new | {"init": True} if id(old) in stamps else new) if stamps else None
    )


def rewrite(schema: Any, change: Callable[[Schema, dict[str, Any]], Schema]) -> Any:
    """Copies a core schema. ``change`` gets each part and its copy, and returns what takes its place."""
    if isinstance(schema, list | tuple):
        return type(schema)(rewrite(each, change) for each in schema)
    if not isinstance(schema, dict):
        return schema
    kept = NOT_SCHEMAS if isinstance(schema.get("type"), str) else ()
    return change(schema, {key: value if key in kept else rewrite(value, change) for key, value in schema.items()})


def _is_stamp(schemas: Schemas, field: Schema, has_post_init: bool) -> bool:
    """A container or a counter starts empty in each decoding, because __post_init__ may fill it again."""
    factory = field["schema"].get("default_factory")
    types = {schema["type"] for schema in schemas.alternatives([field["schema"]])}
    if factory is None or (has_post_init and isinstance(factory, type)):
        return False
    return types <= (_STAMPS if has_post_init else _STAMPS | {"dataclass-args", "model-fields"})


def of_item(schemas: list[Schema], index: int) -> list[Schema]:
    """Returns the schemas that can read one item of a JSON array."""
    found = []
    for schema in schemas:
        # The schema of a named tuple depends on the version of pydantic.
        if key := {"named-tuple": "fields", "arguments": "arguments_schema"}.get(schema["type"]):
            found += [field["schema"] for field in schema[key][index : index + 1]]
        elif isinstance(items := schema.get("items_schema"), list):
            found += items if "variadic_item_index" in schema else items[index : index + 1]
        elif items or schema["type"] == "any":
            found.append(items or ANY)
    return found


def _of_key(schemas: list[Schema], key: Any) -> list[Schema]:
    typed = [s for s in schemas if s["type"] == "typed-dict"]
    found = _of_field(typed, key) + [s.get("values_schema", ANY) for s in schemas if "keys_schema" in s]
    return found or [s.get("extras_schema", ANY) for s in typed]


def _of_field(schemas: list[Schema], name: str) -> list[Schema]:
    """A field that is not sent counts as untyped."""
    fields = [field for schema in schemas if (field := fields_of(schema).get(name))]
    return [ANY if field.get("serialization_exclude") else field["schema"] for field in fields]


def _parts_of(schema: object, skipped: tuple[str, ...] = NOT_SCHEMAS) -> Iterator[Schema]:
    if isinstance(schema, dict):
        is_schema = isinstance(schema.get("type"), str)  # otherwise it holds fields or choices by name
        if is_schema:
            yield schema
        for key, value in schema.items():
            if not is_schema or key not in skipped:
                yield from _parts_of(value, skipped)
    elif isinstance(schema, list | tuple):
        for value in schema:
            yield from _parts_of(value, skipped)
