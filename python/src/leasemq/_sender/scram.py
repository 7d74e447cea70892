"""The client's side of SCRAM-SHA-256 (RFC 5802 and RFC 7677), without channel binding.

Python's SCRAM libraries refuse passwords that SASLprep rejects, such as those with an emoji. The broker accepts them
unchanged, so this module builds the exchange from the standard library's primitives.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import secrets
import stringprep
import unicodedata
from base64 import b64decode, b64encode

from .wire import ProtocolError

MECHANISM = "SCRAM-SHA-256"

_MIN_ITERATIONS, _MAX_ITERATIONS = 4096, 1_000_000
_CHALLENGE = re.compile(rb"r=([^,]+),s=((?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}[A-Za-z0-9+/=]=)?),i=([0-9]{1,9})")
_PROHIBITED = (
    stringprep.in_table_a1,
    stringprep.in_table_c21_c22,
    stringprep.in_table_c3,
    stringprep.in_table_c4,
    stringprep.in_table_c5,
    stringprep.in_table_c6,
    stringprep.in_table_c7,
    stringprep.in_table_c8,
    stringprep.in_table_c9,
)


class Scram:
    def __init__(self, user: str, password: str, nonce: bytes = b"") -> None:
        self._password = _prepare(password).encode(errors="surrogateescape")
        self._nonce = nonce or b64encode(secrets.token_bytes(24))
        self._first = b"n=%b,r=%b" % (user.replace("=", "=3D").replace(",", "=2C").encode(), self._nonce)
        self._expected = b""

    def first_message(self) -> bytes:
        return b"n,," + self._first

    def final_message(self, challenge: bytes) -> bytes:
        match = _CHALLENGE.fullmatch(challenge)
        if not match or not match[1].startswith(self._nonce):
            raise ProtocolError("the broker's log-in challenge is malformed")
        if not _MIN_ITERATIONS <= int(match[3]) <= _MAX_ITERATIONS:
            raise ProtocolError(f"the broker asks for {int(match[3])} iterations of the password hash")
        salted = hashlib.pbkdf2_hmac("sha256", self._password, b64decode(match[2]), int(match[3]))
        final = b"c=biws,r=" + match[1]
        transcript = b",".join((self._first, challenge, final))
        client_key = _hmac(salted, b"Client Key")
        signature = _hmac(hashlib.sha256(client_key).digest(), transcript)
        self._expected = b"v=" + b64encode(_hmac(_hmac(salted, b"Server Key"), transcript))
        return final + b",p=" + b64encode(bytes(a ^ b for a, b in zip(client_key, signature, strict=True)))

    def verify(self, proof: bytes) -> None:
        if not self._expected or not hmac.compare_digest(proof, self._expected):
            raise ProtocolError("the broker cannot prove that it knows the user; it may be another server")


def _hmac(key: bytes, message: bytes) -> bytes:
    return hmac.digest(key, message, "sha256")


def _prepare(password: str) -> str:
    """Applies SASLprep (RFC 4013). A password that SASLprep rejects is used unchanged, as in the Go client."""
    mapped = (" " if stringprep.in_table_c12(c) else c for c in password if not stringprep.in_table_b1(c))
    text = unicodedata.normalize("NFKC", "".join(mapped))
    if any(in_table(c) for c in text for in_table in _PROHIBITED):
        return password
    if any(map(stringprep.in_table_d1, text)):
        right_to_left = stringprep.in_table_d1(text[0]) and stringprep.in_table_d1(text[-1])
        if not right_to_left or any(map(stringprep.in_table_d2, text)):
            return password
    return text
