"""The JSON of the values of steps and signals, by their annotations. It needs pydantic."""

from __future__ import annotations

import functools
import inspect
import operator
import typing
import weakref
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Callable, Iterable, Iterator
from contextlib import suppress
from types import GenericAlias, NoneType, SimpleNamespace
from typing import TYPE_CHECKING, Any

from ._signature import signature_of
from ._steps import MAX_VALUE_BYTES
from ._untyped import UntypedCodec, without_shape

if TYPE_CHECKING:
    from ._codec import Codec

_of_function: weakref.WeakKeyDictionary[object, Codec | UntypedCodec] = weakref.WeakKeyDictionary()


def codec_of_type(annotation: object) -> Codec:
    """Returns a codec whose result has the type. Raises TypeError if the type has no JSON form."""
    try:
        hash(annotation)
    except TypeError:
        return _new_codec.__wrapped__(annotation)
    return _new_codec(annotation, repr(annotation))  # A | B equals B | A, but can decode the same JSON differently


@functools.lru_cache(maxsize=1024)
def _new_codec(annotation: object, _cache_key: str = "") -> Codec:
    try:
        from ._codec import Codec
    except ImportError as error:
        raise ImportError(f"steps need pydantic; install leasemq with its extra [tasks]: {error}") from None

    def function() -> None: ...

    function.__annotations__ = {"return": annotation}
    return Codec(function, (), ())


def codec_of_function(function: Callable[..., object]) -> Codec | UntypedCodec:
    """Returns the codec for what a function returns. Raises TypeError if its annotation is unusable."""
    while isinstance(function, functools.partial):
        function = function.func
    identity = getattr(function, "__func__", function)  # each access to a method makes a new object
    with suppress(KeyError, TypeError):
        return _of_function[identity]
    annotation = function if isinstance(function, type) else _return_type(function)
    codec = UntypedCodec(codec_of_type) if annotation is inspect.Signature.empty else _codec_of_returned(annotation)
    with suppress(TypeError):  # it cannot be hashed or weakly referenced
        _of_function[identity] = codec
    return codec


def _codec_of_returned(annotation: object) -> Codec:
    advice = "call the function from a def whose annotation names what the job needs"
    for variable in getattr(annotation, "__pydantic_generic_metadata__", {}).get("parameters", ()):
        if getattr(variable, "__default__", typing.NoDefault) in (None, NoneType):
            raise TypeError(f"the type variable {variable} of its annotation would allow only None: {advice}")
    try:
        return codec_of_type(_with_iterables(annotation))
    except TypeError as error:
        raise TypeError(f"{error}: {advice}") from None


def _with_iterables(annotation: Any) -> Any:
    """Replaces the type of an iterator, whose items the step reads, with the Iterable that pydantic knows."""
    origin, parts = typing.get_origin(annotation) or annotation, typing.get_args(annotation)
    if origin in (Iterator, AsyncIterator, AsyncIterable, AsyncGenerator):
        return GenericAlias(Iterable, parts[:1] or (Any,))
    if origin is typing.Union and (members := tuple(map(_with_iterables, parts))) != parts:
        return functools.reduce(operator.or_, members)
    return annotation


def _return_type(function: Callable[..., object]) -> object:
    """Resolves only the return annotation. The types of the parameters may exist only for type checkers."""
    annotation = inspect.Signature.empty
    with suppress(ValueError):  # many functions in C have no signature
        annotation = signature_of(function).return_annotation
    if annotation is inspect.Signature.empty:
        return annotation
    inner = inspect.unwrap(function)
    names = getattr(inner if inspect.isroutine(inner) else type(inner).__call__, "__globals__", {})
    try:
        holder = SimpleNamespace(__annotations__={"return": annotation})
        variables = {variable.__name__: variable for variable in getattr(inner, "__type_params__", ())}
        return typing.get_type_hints(holder, names, variables, include_extras=True)["return"]
    except NameError as error:
        raise TypeError(f"the return annotation must exist at run time, but {error}") from None


def decode_saved(codec: Codec | UntypedCodec, data: bytes) -> Any:
    """Decodes the value of a step, which another version of the code may have saved."""
    if isinstance(codec, UntypedCodec):
        return codec.decode_result(data)
    value = codec.decode_result(data := without_shape(data))
    codec.refuse_renamed_field(data)
    return value


def encode(codec: Codec | UntypedCodec, value: object) -> bytes:
    """Raises TypeError or ValueError."""
    data = codec.encode_result(value) if isinstance(codec, UntypedCodec) else codec.encode_result(value, is_step=True)
    if len(data) > MAX_VALUE_BYTES:
        raise ValueError(
            f"it has {len(data)} bytes, but the limit is {MAX_VALUE_BYTES}: store it elsewhere and use its name"
        )
    return data


def encode_signal(value: object) -> bytes:
    try:
        return encode(codec_of_type(Any), value)
    except ValueError as error:
        raise ValueError(f"cannot send the value of the signal: {error}") from None
