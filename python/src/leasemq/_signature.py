"""Checks on the functions that an application registers."""

from __future__ import annotations

import inspect
from annotationlib import Format
from collections.abc import Callable


def check_function(kind: str, function: Callable[..., object], *parameters: str) -> None:
    if not callable(function):
        raise TypeError(f"{kind} must be a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{kind} cannot be a generator: calling it would not run its code")
    check_signature(kind, function, *parameters)


def check_signature(kind: str, function: Callable[..., object], *parameters: str) -> None:
    try:
        signature = signature_of(function, follow_wrapped=False)  # a decorator may supply arguments
    except TypeError, ValueError:  # many functions in C have none
        return
    try:
        signature.bind(*parameters)
    except TypeError:
        raise TypeError(f"{kind} is called with ({', '.join(parameters)}), but it takes {signature}") from None


def signature_of(function: Callable[..., object], follow_wrapped: bool = True) -> inspect.Signature:
    """Like inspect.signature, but an annotation need not exist at run time."""
    return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.FORWARDREF)
