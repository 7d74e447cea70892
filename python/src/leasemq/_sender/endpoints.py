"""Turns the listed addresses into the places at which a broker may listen."""

from __future__ import annotations

import concurrent.futures
import contextlib
import ipaddress
import itertools
import math
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import NamedTuple

from .. import _interrupts

_SLOW_LOOKUP_SECONDS = 0.25  # how long a lookup may hold up the other addresses of a list
_NO_SUCH_NAME = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))
# client/internal/locator/redial.go says why a dial that hangs is repeated.
_QUICK_DIAL_SECONDS, _QUICK_PHASE_SECONDS = 0.05, 0.4
_SLOW_DIAL_SECONDS = 1.0  # after this time the kernel would send its request again too

# The seconds that the latest dial took, if it succeeded. All connections of the process share them.
_round_trips: dict[Endpoint, float] = {}


class Endpoint(NamedTuple):
    """A host name has one endpoint for each of its IP addresses."""

    host: str  # as it was listed; TLS verifies it
    port: int
    ip: str  # empty if the name is not resolved

    def __str__(self) -> str:
        return self.listed() if self.ip in ("", self.host) else f"{self.listed()} ({self.ip})"

    def listed(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def connect(self, timeout: float) -> socket.socket:
        """Returns a connection. A dial that hangs is replaced, because a load balancer may pick another node.

        The caller's thread dials, because a socket of gevent works only in the thread that has made it.
        Raises TimeoutError early if the host's name no longer has this address.
        """
        if not self.ip:
            return socket.create_connection((self.host, self.port), timeout)
        try:
            return self._dial_repeatedly(timeout)
        except OSError:
            _round_trips.pop(self, None)
            raise

    def _dial_repeatedly(self, timeout: float) -> socket.socket:
        deadline, left = time.monotonic() + timeout, timeout
        limits = _dial_limits(_round_trips.get(self))
        lookup: concurrent.futures.Future[list[Endpoint]] | None = None
        while True:
            began, limit = time.monotonic(), min(next(limits), left)
            try:
                connected = socket.create_connection((self.ip, self.port), limit)
            except OSError as error:
                # A library that sends sockets through a SOCKS proxy has its own error for a timeout.
                has_hung = isinstance(error, TimeoutError) or time.monotonic() - began >= limit
                if not has_hung or (left := deadline - time.monotonic()) <= 0:
                    raise
            else:
                _round_trips[self] = time.monotonic() - began
                return connected
            if lookup and lookup.done() and not lookup.exception() and self not in lookup.result():
                raise TimeoutError(f"timed out, and {self.host} has another address now")
            if timeout - left >= _SLOW_DIAL_SECONDS and self.ip != self.host and (not lookup or lookup.done()):
                lookup = _in_thread(partial(_look_up, self.host, self.port))

    def connect_within(self, timeout: float) -> socket.socket:
        """Like connect, but the timeout includes the name lookup, which only a thread can abandon."""
        if self.ip:
            return self.connect(timeout)
        result = _in_thread(partial(self.connect, timeout))
        if concurrent.futures.wait([result], timeout).done:
            return result.result()
        result.add_done_callback(_discard)
        raise TimeoutError("timed out")


class Resolver:
    """In a list, one name must neither hold up the others nor lose its nodes in an outage of DNS.

    A slow lookup therefore goes on in the background, and the name keeps its last endpoints.
    """

    def __init__(self) -> None:
        self.failed: set[tuple[str, int]] = set()  # the names whose latest lookup has not shown whether they exist
        self._known: dict[tuple[str, int], list[Endpoint]] = {}

    def resolve(self, addresses: list[tuple[str, int]], timeout: float) -> list[Endpoint]:
        """Returns the distinct endpoints, in order. In a list, a name without known endpoints stays unresolved."""
        listed = {(host, port): Endpoint(host, port, host if _is_ip(host) else "") for host, port in addresses}
        names = [address for address, endpoint in listed.items() if not endpoint.ip]
        if names and len(listed) == 1:
            return _look_up(*names[0])
        lookups = [_in_thread(partial(self._refresh, address)) for address in names]
        if len(names) == len(listed):
            concurrent.futures.wait(lookups, timeout, concurrent.futures.FIRST_COMPLETED)
        concurrent.futures.wait(lookups, min(timeout / 2, _SLOW_LOOKUP_SECONDS))
        return [found for address, endpoint in listed.items() for found in self._known.get(address, [endpoint])]

    def _refresh(self, address: tuple[str, int]) -> None:
        try:
            self._known[address] = _look_up(*address)
            self.failed.discard(address)
        except (OSError, UnicodeError) as error:
            if isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME:
                self.failed.discard(address)  # many platforms end a name with its node
            else:
                self.failed.add(address)


def count_nodes(endpoints: Iterable[Endpoint]) -> int:
    """Returns for how many nodes the endpoints stand. An IPv4 and an IPv6 address of one name count as one."""
    counts = Counter((endpoint.listed(), ":" in endpoint.ip) for endpoint in endpoints)
    return sum(max(counts[name, False], counts[name, True]) for name in {name for name, _ in counts})


def _dial_limits(round_trip: float | None) -> Iterator[float]:
    """Yields the seconds to wait for each dial. They grow, because the network may be slower than it was."""
    if round_trip is not None:
        limit = max(_QUICK_DIAL_SECONDS, 2 * round_trip)
        yield from itertools.repeat(limit, math.ceil(_QUICK_PHASE_SECONDS / limit))
    yield from (_SLOW_DIAL_SECONDS * 2**n for n in itertools.count())


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def _look_up(host: str, port: int) -> list[Endpoint]:
    endpoints = []
    for *_, address in socket.getaddrinfo(host, port, 0, socket.SOCK_STREAM):
        zone = f"%{address[3]}" if len(address) == 4 and address[3] else ""
        endpoints.append(Endpoint(host, port, f"{address[0]}{zone}"))
    return list(dict.fromkeys(endpoints))


def _in_thread[T](function: Callable[[], T]) -> concurrent.futures.Future[T]:
    result: concurrent.futures.Future[T] = concurrent.futures.Future()

    def run() -> None:
        try:
            result.set_result(function())
        except Exception as error:
            result.set_exception(error)

    if not sys.is_finalizing():
        with contextlib.suppress(RuntimeError):
            _interrupts.start_thread(_interrupts.SENDER_THREAD, run)
            return result
    result.set_exception(OSError("no thread can start"))
    return result


def _discard(result: concurrent.futures.Future[socket.socket]) -> None:
    if not result.exception():
        result.result().close()
