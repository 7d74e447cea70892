"""The JSON of a task's arguments and result, by the annotations of its function. It needs pydantic."""

from __future__ import annotations

import base64
import contextlib
import json
import typing
import warnings
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from functools import partial
from itertools import repeat
from types import NoneType, UnionType
from typing import Any, Literal, NotRequired

import pydantic
import pydantic.warnings
from pydantic_core import PydanticSerializationError, SchemaSerializer, SchemaValidator, core_schema
from typing_extensions import TypedDict

from ._compare import (
    DICTS,
    MASK,
    PLAIN,
    SEQUENCES,
    Items,
    describe,
    error_of,
    find_changes,
    find_generated,
    json_of,
    refuse_unwritable,
)
from ._iterators import IteratorReader, Models, with_item_writers, with_lists_in_unions
from ._jsonrepair import JsonRepair
from ._message import to_json
from ._schema import Place, Schemas, with_stamps_read

_CONFIG = pydantic.ConfigDict(ser_json_bytes="base64", val_json_bytes="base64", ser_json_inf_nan="constants")


class Codec:
    """Its methods raise TypeError or ValueError for a value that does not fit. The texts contain no values."""

    def __init__(self, function: Callable[..., object], required: Iterable[str], optional: Iterable[str]) -> None:
        """Raises NameError if an annotation is not defined yet, and TypeError if its type has no JSON form."""
        hints = typing.get_type_hints(function, include_extras=True)
        parameters = {name: hints.get(name, Any) for name in required}
        # The cache of typing ignores the order of a union, but pydantic does not. A new object bypasses that cache.
        parameters |= {name: NotRequired[typing.Annotated[hints.get(name, Any), object()]] for name in optional}
        result = hints.get("return", Any)
        self._arguments = _Fields(parameters, is_result=False)
        self._result = _Fields({"result": Any if result is typing.NoReturn else result}, is_result=True)
        self._generators = [name for name in parameters if _is_generator(hints.get(name))]
        self.has_optional_result = _is_optional(result)

    def encode_arguments(self, arguments: dict[str, Any]) -> bytes:
        """Refuses arguments that the worker would refuse, or would get with another type or meaning."""
        fields = self._arguments
        given = fields.read_iterators(arguments)
        checked = fields.check(given)
        body, received = fields.round_trip(given)
        fields.compare(given, checked, received, body, [])
        return body

    def decode_arguments(self, body: bytes) -> dict[str, Any]:
        arguments = self._arguments.decode(body)
        for name in arguments.keys() & self._generators:
            if isinstance(arguments[name], list):
                arguments[name] = (item for item in arguments[name])
        return arguments

    def read_iterators(self, result: Any, was_iterator: bool = False) -> object:
        """Returns a result for encode_result, which then runs no code of a generator."""
        return self._result.read_iterators({"result": Items(result) if was_iterator else result})["result"]

    def encode_result(self, result: object, is_step: bool = False) -> bytes:
        """Refuses a result that would change its meaning.

        The work is done, so any other result is stored. Its waiter converts it, or gets an error from decode_result.
        Any and object promise no type, so the parts of a result that they annotate are not checked.
        """
        fields = self._result
        given = fields.read_iterators({"result": result})
        in_base64: list[object] = []
        encoded = fields.mark_seconds(fields.encode(given, in_base64.append))
        data = fields.write(encoded)
        losses: list[str] = []
        if in_base64 or fields.can_change(data):
            self._check_result(given, data, losses)
        if losses:
            raise TypeError(losses[0])
        if is_step and data.count(b"{") > 1 and fields.has_misfit(given):
            with contextlib.suppress(Exception):  # its reader reports what does not convert
                data = self._unlike_renamed(encoded, data)
        return data.removeprefix(b'{"result":').removesuffix(b"}")

    def _unlike_renamed(self, encoded: dict[str, Any], data: bytes) -> bytes:
        """Returns JSON for the same value that refuse_renamed_field accepts, such as for a dict in place of a model.

        It drops the unknown keys, so that the type can still gain fields. If that would change the value, it adds the
        missing defaults instead.
        """
        fields = self._result
        if not fields.unknown_field(data):
            return data
        decoded = fields.received(data)
        again = fields.encode(decoded)
        generated = fields.changed_paths(decoded, fields.received(data))
        for adds_keys in (False, True):
            with contextlib.suppress(Exception):  # the application's validators can raise anything
                other = fields.write(_with_keys_of(encoded, again, adds_keys))
                if fields.changed_paths(decoded, fields.received(other)) <= generated:
                    return other
        return data

    def _check_result(self, given: dict[str, Any], data: bytes, losses: list[str]) -> None:
        fields = self._result
        checked = decoded = None
        with contextlib.suppress(Exception):  # the application's validators can raise anything
            decoded = fields.decode(data, Items)
            checked = fields.check(given)
        if decoded is None:
            return
        try:
            received = fields.read_iterators(decoded)
        except Exception:
            if checked:  # the result fits, but its waiter would get a model whose Iterable cannot be read
                raise
            return
        if checked is None:
            losses += fields.find_garbled(given, received)
        else:
            fields.compare(given, checked, received, data, losses)

    def decode_result(self, data: bytes) -> Any:
        return self._result.decode(b'{"result":%b}' % data)["result"]

    def refuse_renamed_field(self, data: bytes) -> None:
        """Raises ValueError if decode_result has both ignored a field and given another one its default."""
        fields = self._result
        if b"{" not in data or not (unknown := fields.unknown_field(data := b'{"result":%b}' % data)):
            return
        again = fields.encode(fields.received(data))
        if added := next(_added_keys(json.loads(data)["result"], again["result"], ""), None):
            raise ValueError(
                f"it has the unknown field {unknown!r} and lacks {added!r}: if the field was renamed, keep the old name"
            )


class _Fields:
    """A JSON object with typed fields. Other fields, at any depth, are ignored in a result, and otherwise refused."""

    def __init__(self, fields: dict[str, Any], is_result: bool) -> None:
        unknown: Literal["forbid", "ignore"] = "ignore" if is_result else "forbid"
        self._adapter = _new_adapter(fields, _CONFIG | {"extra": unknown})
        schemas = Schemas(self._adapter.core_schema)
        parts = schemas.parts
        # A type variable promises the type of the value itself, so such a result is compared like an argument.
        self._is_exact = not is_result or any(map(_has_type_variable, fields.values()))
        self._places = {name: Place.of_field(name, schemas, in_result=not self._is_exact) for name in fields}
        # Models ignore unknown fields by default. The override would also reach a model that is meant to keep them.
        self._unknown = None if any(_keeps_unknown_fields(part) for part in parts) else unknown
        kinds = {part["type"] for part in parts}
        self._has_iterables = "generator" in kinds
        self._has_models = bool(kinds & {"model", "dataclass"})
        self._may_arrive_as_given = is_result or bool(kinds & {"generator", "set", "frozenset"})
        self._serializer = self._adapter.serializer
        if self._has_iterables:  # this change does not reach into a model, whose class has its own schema
            config = typing.cast(core_schema.CoreConfig, _CONFIG)
            self._serializer = SchemaSerializer(with_item_writers(schemas.root), config)
        with_stamps = with_stamps_read(schemas) if is_result else None
        self._repair = JsonRepair(Schemas(with_stamps) if with_stamps else schemas)
        self.mark_seconds = self._repair.mark_seconds
        self._allows_changes = (
            self._is_exact
            or bool(with_stamps)
            or (schemas.allow_changes() or schemas.have_bytes_outside_models() or self._repair.has_unreadable_keys)
        )
        changed = with_lists_in_unions(Schemas(with_stamps) if with_stamps else schemas) or with_stamps
        self._validator = _new_validator(changed) if changed else self._adapter.validator

    def can_change(self, data: bytes) -> bool:
        """Reports whether this JSON can arrive with another meaning. Masked secrets and replaced text leave marks."""
        return self._allows_changes or MASK in data or "\ufffd".encode() in data

    def read_iterators(
        self, values: dict[str, Any], kind: type[list[Any]] = Items, models: Models = "change"
    ) -> dict[str, Any]:
        """Replaces iterators with lists. pydantic makes one of each Iterable, and validates it only when it is read."""
        if not self._has_iterables:
            return values
        reader = IteratorReader(models)
        return {name: reader.read(self._places[name], value, kind) for name, value in values.items()}

    def _unread(self, values: dict[str, Any]) -> dict[str, Any]:
        """Returns the values with new iterators in copies of their models. Each call of pydantic exhausts them."""
        return self.read_iterators(values, models="copy") if self._has_models else values

    def check(self, values: dict[str, Any]) -> dict[str, Any]:
        """Returns the validated values. It omits those with an Iterable whose items the receiver has to convert."""
        try:
            checked = self._validator.validate_python(self._unread(values), strict=True, by_alias=False, by_name=True)
        except pydantic.ValidationError as error:
            raise error_of(error) from None
        fitting: dict[str, Any] = {}
        for name, value in checked.items():
            with contextlib.suppress(Exception):  # the application's validators can raise anything
                fitting |= self.read_iterators({name: value})
        return fitting

    def encode(self, values: dict[str, Any], on_base64: Callable[[object], None] = lambda _: None) -> dict[str, Any]:
        """Returns only values that JSON has. It calls ``on_base64`` with the parts that it has written in base64."""
        dump = partial(self._serializer.to_python, by_alias=True, round_trip=True, warnings=False)
        encoded: dict[str, Any] = {}
        for name, value in values.items():  # one at a time, because the errors of pydantic do not name the field
            try:
                in_json = dump(self._unread({name: value}), mode="json")
                encoded |= _with_standard_base64(dump(self._unread({name: value}), mode="python"), in_json, on_base64)
            except pydantic.ValidationError as error:  # of an Iterable in a model
                raise error_of(error, name) from None
            except (TypeError, ValueError) as error:
                raise ValueError(f"{error} (in {name})") from None
        return encoded

    def write(self, encoded: dict[str, Any]) -> bytes:
        try:
            data = to_json(encoded)
        except ValueError:
            data = b""
        if not data or b"\\ud" in data:  # to_json escapes surrogates, which pydantic cannot read
            for name, value in encoded.items():
                refuse_unwritable(name, value)
        return data or to_json(encoded)

    def decode(self, data: bytes, kind: type[list[Any]] = list) -> dict[str, Any]:
        try:
            values = self._validator.validate_json(self._repair(data), extra=self._unknown)
            return self.read_iterators(values, kind, models="skip")  # a model stays as its class has built it
        except pydantic.ValidationError as error:
            raise ValueError(describe(error)) from None
        except TypeError as error:
            raise ValueError(str(error)) from None

    def received(self, data: bytes) -> dict[str, Any]:
        """Is like decode, but the values can be encoded and compared."""
        return self.read_iterators(self.decode(data, Items))

    def changed_paths(self, first: dict[str, Any], second: dict[str, Any]) -> set[str]:
        return {str(c.path) for name in first for c in find_changes(self._places[name], first[name], second[name])}

    def has_misfit(self, values: dict[str, Any]) -> bool:
        """Reports whether the type has models, and a value has another type than its annotation. It builds no model."""
        try:
            if self._has_models:
                self._serializer.to_python(self._unread(values), warnings="error")
        except PydanticSerializationError:
            return True
        return False

    def unknown_field(self, data: bytes) -> str:
        try:
            self._validator.validate_json(self._repair(data), extra="forbid" if self._unknown else None)
        except pydantic.ValidationError as error:
            for problem in error.errors():
                if problem["type"] in ("extra_forbidden", "unexpected_keyword_argument"):
                    return ".".join(map(str, problem["loc"][1:]))
        return ""

    def round_trip(self, values: dict[str, Any]) -> tuple[bytes, dict[str, Any]]:
        """Returns the JSON of the values, and what its receiver gets."""
        data = self.write(self.encode(values))
        return data, self.received(data)

    def find_garbled(self, given: dict[str, Any], received: dict[str, Any]) -> Iterable[str]:
        """Yields losses for values that do not fit their annotations, and that the receiver is meant to convert."""
        for name, value in given.items():
            for change in find_changes(self._places[name], value, received.get(name)):
                if change.loss or change.is_garbled:
                    yield change.loss or str(change.error)

    def compare(
        self, given: dict[str, Any], checked: dict[str, Any], received: dict[str, Any], data: bytes, losses: list[str]
    ) -> None:
        """Raises TypeError or ValueError if a value has changed on its way, or only adds to ``losses``.

        ``checked`` is what check has returned.
        """
        for name, value in given.items():
            place = self._places[name]
            valid = place.as_valid() if name in checked else place
            error = self._refusal(valid, checked[name], received, data, losses) if name in checked else None
            # A serializer can undo a validator, as in Base64Bytes, so the value may arrive as it was given.
            if error and (not self._may_arrive_as_given or self._refusal(valid, value, received, data, losses)):
                raise error
            # The first validation, here or at the receiver, can choose the wrong member of a union too.
            for change in find_changes(place, value, checked.get(name, received.get(name))):
                if change.loss:
                    losses.append(change.loss)
                if change.error and not (name in checked and change.path.is_in_validator()):
                    raise change.error

    def _refusal(
        self, place: Place, sent: object, received: dict[str, Any], data: bytes, losses: list[str]
    ) -> Exception | None:
        name = str(place)
        changes = list(find_changes(place, sent, received.get(name), exact=self._is_exact))
        if errors := [change.error for change in changes if change.error]:
            return errors[0]
        losses += [change.loss for change in changes if change.loss]
        changes = [change for change in changes if not change.loss]
        # A serializer may lose precision on purpose. Its output then stays the same in a second pass.
        if not changes or self.encode({name: sent}) == self.encode({name: received.get(name)}):
            return None
        # The same holds for a validator that normalizes a value.
        may_be_normalized = all(change.may_be_normalized for change in changes)
        if may_be_normalized and self.encode(received) == self.encode(self.round_trip(received)[1]):
            return None
        # A part that differs between two decodings, such as the current time, is not carried by the JSON.
        again = self.received(data)
        if generated := find_generated(place, received.get(name), again.get(name)):
            changes = [change for change in changes if str(change.path) not in generated]
            if changes and all(change.may_be_normalized for change in changes):
                second_pass = find_changes(place, received.get(name), self.round_trip(received)[1].get(name))
                changes = [change for change in second_pass if str(change.path) not in generated]
            if not changes:
                return None
        path = changes[0].path
        union = "the receiver may choose another member of the union, and " if path.is_in_union() else ""
        return ValueError(
            f"{path} would arrive with another value; {union}validators and __post_init__ run again at the"
            " receiver, so they must not change their own output"
        )


def _new_adapter(fields: dict[str, Any], config: pydantic.ConfigDict) -> pydantic.TypeAdapter[Any]:
    # The configuration of a TypedDict does not reach the serializer, and TypeAdapter accepts none for a bare one.
    new_class: Any = TypedDict
    new_type: Any = typing.NewType
    try:
        # pydantic would warn that extra_items overrides the codec's own configuration.
        with warnings.catch_warnings(action="ignore", category=pydantic.warnings.TypedDictExtraConfigWarning):
            adapter = pydantic.TypeAdapter(new_type("Fields", new_class("Fields", fields)), config=config)
            adapter.rebuild(raise_errors=True)
    except pydantic.PydanticUserError as error:
        problem = error.message.partition(". Set `arbitrary_types_allowed")[0]
        raise TypeError(f"an annotation has no JSON form: {problem}") from None
    return adapter


def _new_validator(schema: core_schema.CoreSchema) -> SchemaValidator:
    new: Any = partial(SchemaValidator, schema, typing.cast(core_schema.CoreConfig, _CONFIG))
    validator: SchemaValidator = new(_use_prebuilt=False)  # otherwise a model keeps the validator of its class
    return validator


def _with_keys_of(saved: Any, again: Any, adds_keys: bool) -> Any:
    """Returns the first of two JSON values with the keys that only the second has, or without those that it lacks."""
    if isinstance(saved, dict) and isinstance(again, dict):
        shared = {key: _with_keys_of(value, again[key], adds_keys) for key, value in saved.items() if key in again}
        return again | saved | shared if adds_keys else shared
    if isinstance(saved, list) and isinstance(again, list) and len(saved) == len(again):
        return list(map(_with_keys_of, saved, again, repeat(adds_keys)))
    return saved


def _added_keys(saved: object, again: object, prefix: str) -> Iterator[str]:
    """Yields the paths that only the second of two JSON values has."""
    if isinstance(saved, dict) and isinstance(again, dict):
        for key, value in again.items():
            yield from _added_keys(saved[key], value, f"{prefix}{key}.") if key in saved else [prefix + key]
    elif isinstance(saved, list) and isinstance(again, list):
        for i, (old, new) in enumerate(zip(saved, again, strict=False)):
            yield from _added_keys(old, new, f"{prefix}{i}.")


def _is_optional(annotation: object) -> bool:
    origin, members = typing.get_origin(annotation), typing.get_args(annotation)
    if origin is typing.Annotated:
        return _is_optional(members[0])
    return origin in (typing.Union, UnionType) and NoneType in members


def _has_type_variable(annotation: object) -> bool:
    parts = annotation if isinstance(annotation, list) else typing.get_args(annotation)
    # Model[T] is a class, and has no arguments.
    is_open_model = getattr(annotation, "__pydantic_generic_metadata__", {}).get("parameters")
    return isinstance(annotation, typing.TypeVar) or bool(is_open_model) or any(map(_has_type_variable, parts))


def _is_generator(annotation: object) -> bool:
    members = typing.get_args(annotation) if _is_optional(annotation) else [annotation]
    return Generator in map(typing.get_origin, members)


def _keeps_unknown_fields(schema: Mapping[str, Any]) -> bool:
    """A model says that in its configuration, and a TypedDict with extra_items in its own schema."""
    return "allow" in (schema.get("extra_behavior"), schema.get("config", {}).get("extra_fields_behavior"))


def _with_standard_base64(value: object, encoded: Any, on_base64: Callable[[object], None]) -> Any:
    """Changes the alphabet of encoded bytes. pydantic writes the URL-safe one, which Go and most others cannot read."""
    if type(value) in PLAIN:
        return encoded
    if isinstance(value, bytes | bytearray) and encoded == base64.urlsafe_b64encode(value).decode():
        on_base64(value)
        return base64.b64encode(value).decode() if isinstance(value, bytes) else encoded
    if isinstance(encoded, dict) and isinstance(value, DICTS) and len(value) == len(encoded):
        if bytes in map(type, value):
            on_base64(value.keys())
        values = map(_with_standard_base64, value.values(), encoded.values(), repeat(on_base64))
        return dict(zip(encoded, values, strict=True))
    if isinstance(encoded, list) and isinstance(value, set | frozenset):  # the two may differ in their order
        originals = {json_of(v): v for v in value if isinstance(v, bytes | tuple | frozendict)}
        if originals:
            return [_with_standard_base64(originals.get(json_of(e)), e, on_base64) for e in encoded]
    if isinstance(encoded, list) and isinstance(value, SEQUENCES) and len(value) == len(encoded):
        return list(map(_with_standard_base64, value, encoded, repeat(on_base64)))
    return encoded
