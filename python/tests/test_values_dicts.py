"""The dicts of Python 3.15 as values: frozendict, and a TypedDict that is closed or has extra_items."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from typing import Any, NotRequired, TypedDict

import pydantic
import pytest
from test_values import as_argument, as_result, as_step_value

import leasemq
from leasemq._stepvalues import codec_of_function, codec_of_type, decode_saved, encode

pytestmark = pytest.mark.filterwarnings("error")

DATA, IN_BASE64 = b"\xfb\xff", b'"+/8="'
CARRIERS = pytest.mark.parametrize("carry", [as_argument, as_result, as_step_value])


class Counts(TypedDict, extra_items=int):
    total: int


class MoreCounts(Counts):
    unknown: NotRequired[int]


class Closed(TypedDict, closed=True):
    total: int


class Files(TypedDict, extra_items=bytes): ...


class Prices(TypedDict, extra_items=Decimal): ...


class Delays(TypedDict, extra_items=timedelta): ...


@dataclass
class Report:
    counts: Counts
    sum: Closed


class Page(pydantic.BaseModel):
    counts: list[Counts]


COUNTS = {"total": 3, "de": 1}


@CARRIERS
@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (Counts, COUNTS),
        (MoreCounts, COUNTS),
        (dict[str, list[Counts | None]], {"a": [COUNTS, None]}),
        (Report, Report(COUNTS, {"total": 3})),
        (Page, Page(counts=[COUNTS])),
        (Closed | Counts, COUNTS),
        (Closed, {"total": 3}),
        (Files, {"a": DATA}),
        (frozendict[str, bytes], frozendict(a=DATA)),
        (frozendict[str, Counts], frozendict(a=COUNTS)),
        (frozenset[frozendict[str, bytes]], frozenset([frozendict(a=DATA), frozendict(b=b"")])),
    ],
)
def test_a_dict_arrives_with_all_of_its_keys(carry, annotation, value):
    received = carry(annotation, value)
    assert (received, type(received)) == (value, type(value))


def test_a_closed_dict_refuses_an_unknown_key_in_an_argument():
    with pytest.raises(ValueError, match=r"value\.de: unknown name"):
        as_argument(Closed, COUNTS)


def test_extra_items_are_read_as_exactly_as_fields():
    price = "0.12345678901234567890"
    assert codec_of_type(Prices).decode_result(b'{"a":%b}' % price.encode()) == {"a": Decimal(price)}
    with pytest.raises(ValueError, match="nanoseconds"):
        codec_of_type(Delays).decode_result(b'{"a":5000000000}')


@pytest.mark.parametrize(
    ("annotation", "value"),
    [
        (frozendict[str, bytes], frozendict(a=DATA)),
        (Mapping[str, bytes], frozendict(a=DATA)),
        (Any, [frozendict(a=frozendict(b=DATA))]),
        (frozenset[frozendict[str, bytes]], frozenset([frozendict(a=DATA)])),
        (set[tuple[int, bytes]], {(1, DATA)}),
        (Files, {"a": DATA}),
    ],
)
def test_bytes_travel_in_standard_base64(annotation, value):
    assert IN_BASE64 in encode(codec_of_type(annotation), value)


@CARRIERS
def test_an_iterator_in_a_frozendict_arrives_as_a_list(carry):
    assert carry(frozendict[str, Iterable[int]], frozendict(a=iter([1, 2]))) == {"a": [1, 2]}


@pytest.mark.parametrize(
    ("annotation", "value", "problem"),
    [
        (frozendict[str, str], frozendict(a=DATA), "base64"),
        (frozendict[int | str, int], frozendict({1: 1, "1": 2}), "would be lost"),
        (frozendict[float, int], frozendict({2**60: 1, 2**60 + 1: 2}), "would be lost"),
    ],
)
def test_a_frozendict_that_would_change_is_refused(annotation, value, problem):
    with pytest.raises(leasemq.NoResult, match=problem):
        as_result(annotation, value)


def test_a_function_without_an_annotation_can_return_a_frozendict():
    codec, value = codec_of_function(lambda: None), [frozendict(a=DATA, b=frozendict(c=1))]
    assert repr(decode_saved(codec, encode(codec, value))) == repr(value)
