"""Decompression of the bodies that other programs have sent."""

import sys
from compression import zstd

import cramjam
import pytest

from leasemq._sender.storedbody import StoredBody

TEXT = b"hello " * 20
ZSTD, S2 = 1, 2


def snappy(data):
    return bytes(cramjam.snappy.compress_raw(data))


def test_a_zstd_body_can_have_several_frames():
    assert StoredBody(zstd.compress(TEXT) * 2, ZSTD, 2 * len(TEXT)).decompress() == 2 * TEXT


@pytest.mark.parametrize(("compression", "compress"), [(ZSTD, zstd.compress), (S2, snappy)])
def test_a_body_must_have_its_declared_length(compression, compress):
    data = compress(TEXT)
    assert StoredBody(data, compression, len(TEXT)).decompress() == TEXT
    for wrong in (
        StoredBody(data, compression, len(TEXT) - 1),
        StoredBody(data, compression, len(TEXT) + 1),
        StoredBody(data, compression, 0),
        StoredBody(data, compression, 1 << 31),
        StoredBody(data[:-1], compression, len(TEXT)),
        StoredBody(compress(bytes(1 << 24)), compression, 100),
    ):
        with pytest.raises(ValueError, match="its body"):
            wrong.decompress()


def test_only_a_compressed_body_needs_the_extra(monkeypatch):
    monkeypatch.setitem(sys.modules, "cramjam", None)
    assert StoredBody(TEXT, 0, len(TEXT)).decompress() == TEXT
    with pytest.raises(ImportError, match=r"extra \[django\]"):
        StoredBody(snappy(TEXT), S2, len(TEXT)).decompress()


def test_what_the_package_cannot_read_is_refused():
    with_repeat_of_s2 = b"\x78\x14hello \x11\x06\x15\x00\x62"
    for body in (StoredBody(with_repeat_of_s2, S2, len(TEXT)), StoredBody(TEXT, 3, len(TEXT))):
        with pytest.raises(ValueError, match="its body"):
            body.decompress()
