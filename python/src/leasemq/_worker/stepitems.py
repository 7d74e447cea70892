"""Reads the iterator that the function of a step has returned. Its code is a part of that function."""

import dataclasses
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Generator, Iterator
from itertools import islice
from typing import Any, TypeIs

from .._steps import MAX_VALUE_BYTES

# Each item needs a character and a comma, so a saved list cannot have more. The limit ends an endless iterator.
MAX_ITEMS = MAX_VALUE_BYTES // 2


def is_iterator(value: object) -> TypeIs[Iterator[Any]]:
    return isinstance(value, Iterator) and not _is_more_than_items(value)


def is_async_iterator(value: object) -> TypeIs[AsyncIterator[Any]]:
    return isinstance(value, AsyncIterator) and not _is_more_than_items(value)


def _is_more_than_items(value: object) -> bool:
    """A dataclass or a model is saved by its fields, even if it can also be iterated. A MagicMock has every method."""
    if (mock := sys.modules.get("unittest.mock")) and isinstance(value, mock.NonCallableMock):
        return True
    return dataclasses.is_dataclass(value) or hasattr(type(value), "__pydantic_fields__")


def read(iterator: Iterator[Any]) -> list[Any]:
    """Returns the items. If there are more than MAX_ITEMS, it stops after the first that is too many."""
    try:
        return list(islice(iterator, MAX_ITEMS + 1))
    finally:
        if isinstance(iterator, Generator):
            iterator.close()


async def aread(iterator: AsyncIterator[Any]) -> list[Any]:
    items = []
    try:
        async for item in iterator:
            items.append(item)
            if len(items) > MAX_ITEMS:
                break
        return items
    finally:
        if isinstance(iterator, AsyncGenerator):
            await iterator.aclose()
