"""Connection settings. They are kept as the LEASEMQ_ variables that the leasemq binary reads too."""

from __future__ import annotations

import os
import re
import ssl
from collections.abc import Mapping, Sequence

ADDR = "LEASEMQ_ADDR"
USER = "LEASEMQ_USER"
PASSWORD = "LEASEMQ_PASSWORD"
PASSWORD_FILE = "LEASEMQ_PASSWORD_FILE"
TLS = "LEASEMQ_TLS"
CA = "LEASEMQ_CA"
CERT = "LEASEMQ_CERT"
CERT_KEY = "LEASEMQ_CERT_KEY"
SERVER_NAME = "LEASEMQ_SERVER_NAME"
SHARDS = "LEASEMQ_SHARDS"  # only an argument sets it, because routing must not begin by accident

VARIABLES = (ADDR, USER, PASSWORD, PASSWORD_FILE, TLS, CA, CERT, CERT_KEY, SERVER_NAME)

_DEFAULT_HOST, _DEFAULT_PORT = "127.0.0.1", 7650
_ADDRESS = re.compile(r"(?:\[(?P<literal>[^\]]+)\]|(?P<name>[^:/@\[\]\s]*))(?::(?P<port>[0-9]{1,5}))?")


def merge(given: Mapping[str, str]) -> dict[str, str]:
    """Returns the process's environment with the given settings in place of those that they override."""
    dropped: list[str] = []
    other_user = USER in given and os.environ.get(USER, given[USER]) != given[USER]
    if other_user or PASSWORD in given or PASSWORD_FILE in given:
        dropped += (PASSWORD, PASSWORD_FILE)
    if CERT in given:
        dropped.append(CERT_KEY)
    if given.get(TLS) == "false":
        dropped += (CA, CERT, CERT_KEY)
    return {name: value for name, value in os.environ.items() if name not in dropped} | dict(given)


def with_absolute_paths(settings: Mapping[str, str]) -> dict[str, str]:
    """Returns settings that name the same files after a change of the working directory."""
    paths = (PASSWORD_FILE, CA, CERT, CERT_KEY)
    return {name: os.path.abspath(value) if value and name in paths else value for name, value in settings.items()}


def to_text(variable: str, value: str | os.PathLike[str]) -> str:
    """Converts the argument that overrides a variable."""
    if not isinstance(value, str | bytes | os.PathLike):
        raise TypeError(f"{variable.removeprefix('LEASEMQ_').lower()} must be a str, not {type(value).__name__}")
    return os.fsdecode(value)


def parse_switch(name: str, value: object) -> bool:
    """Converts a bool, or its text in an environment variable."""
    if not isinstance(value, str):
        return bool(value)
    if value.lower() not in ("", "0", "f", "false", "1", "t", "true"):
        raise ValueError(f"{name} must be true or false, not {value!r}")
    return value.lower() in ("1", "t", "true")


def join_addresses(addr: str | Sequence[str]) -> str:
    """Validates the argument addr, and returns it in the form of LEASEMQ_ADDR."""
    if not isinstance(addr, str):
        if not isinstance(addr, Sequence | set | frozenset) or not all(isinstance(part, str) for part in addr):
            raise TypeError('addr must be a str like "host:7650", or a list of such strings')
        if not addr or not all(addr):
            raise ValueError("addr is an empty list, or has an empty entry")
        addr = ",".join(addr)
    parse_addresses(addr)
    return addr


def parse_addresses(addresses: str) -> list[tuple[str, int]]:
    """Parses addresses that are separated by commas. The empty string is the default address."""
    if "@" in addresses or "," not in addresses:  # no part of a password may reach an error message
        return [_parse_address(addresses)]
    parts = [part.strip() for part in addresses.split(",")]
    if not all(parts):
        raise ValueError(f"the address list {addresses!r} has an empty entry")
    return [_parse_address(part) for part in parts]


def _parse_address(address: str) -> tuple[str, int]:
    """Parses HOST:PORT, HOST, :PORT or PORT."""
    match = _ADDRESS.fullmatch(":" + address if address.isdigit() else address)
    port = int(match["port"] or _DEFAULT_PORT) if match else 0
    if not match or not 0 < port < 1 << 16:
        shown = address.rpartition("@")[2]  # a URL may hold a password
        raise ValueError(f"the address {shown!r} is not like 127.0.0.1:7650, localhost or [::1]:7650")
    return match["literal"] or match["name"] or _DEFAULT_HOST, port


def shown_address(settings: Mapping[str, str]) -> str:
    """Returns the address for an error message, without the password that a URL may hold."""
    return settings.get(ADDR, "").rpartition("@")[2] or f"{_DEFAULT_HOST}:{_DEFAULT_PORT}"


def tls_context(settings: Mapping[str, str]) -> ssl.SSLContext | None:
    """Returns None if the settings do not ask for TLS."""
    ca, cert = settings.get(CA), settings.get(CERT)
    if not (parse_switch(TLS, settings.get(TLS, "")) or ca or cert):
        return None
    try:
        context = ssl.create_default_context(cafile=ca or None)
    except OSError as error:
        raise ValueError(f"cannot load the certificate authorities from {ca}: {error}") from None
    if cert:
        try:
            context.load_cert_chain(cert, settings.get(CERT_KEY) or None)
        except OSError as error:
            raise ValueError(f"cannot load the certificate {cert} and its key: {error}") from None
    return context


def password(settings: Mapping[str, str]) -> str:
    """Returns "" if there is no password. A file is read for each connection, so the password can be rotated."""
    path = settings.get(PASSWORD_FILE)
    if settings.get(PASSWORD) or not path:
        return settings.get(PASSWORD, "")
    try:
        with open(path, encoding="utf-8") as file:
            return file.readline(1024).rstrip("\r\n")
    except OSError as error:
        raise ValueError(f"cannot read the password file: {error}") from None
