"""The body of a stored message, which another program may have compressed."""

from __future__ import annotations

from typing import NamedTuple

_NONE, _ZSTD, _S2 = 0, 1, 2
_MAX_ORIGINAL_BYTES = 16 << 20


class StoredBody(NamedTuple):
    data: bytes
    compression: int
    original_bytes: int

    def decompress(self) -> bytes:
        """Returns what the sender has passed, or raises ValueError. The output never exceeds the declared length."""
        if self.compression == _NONE:
            return self.data
        if self.compression not in (_ZSTD, _S2):
            raise ValueError(f"its body has the unknown compression {self.compression}")
        if self.original_bytes > _MAX_ORIGINAL_BYTES:
            raise ValueError(f"its body declares {self.original_bytes} bytes; the limit is {_MAX_ORIGINAL_BYTES}")
        try:
            import cramjam  # only Django's get_result needs it
        except ImportError as error:
            raise ImportError(
                f"reading a compressed job needs cramjam; install leasemq with its extra [django]: {error}"
            ) from None

        decompress = cramjam.zstd.decompress_into if self.compression == _ZSTD else cramjam.snappy.decompress_raw_into
        original = bytearray(self.original_bytes)
        try:
            length = decompress(self.data, original)
        except cramjam.DecompressionError as error:
            raise ValueError(f"its body cannot be decompressed: {error}") from None
        if length != self.original_bytes:
            raise ValueError(f"its body declares {self.original_bytes} bytes, but decompresses to {length}")
        return bytes(original)
