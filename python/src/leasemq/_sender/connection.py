"""One connection to the broker."""

from __future__ import annotations

import codecs
import contextlib
import logging
import os
import secrets
import socket
import ssl
import sys
import time
from collections.abc import Mapping

from .. import _settings
from .._version import __version__
from . import scram, wire
from .endpoints import Endpoint, count_nodes
from .identity import Home, Search
from .wire import ProtocolError, Status, StatusError

_FEATURES = (
    wire.FEATURE_REFUSAL
    | wire.FEATURE_LOGIN
    | wire.FEATURE_DUPLICATES
    | wire.FEATURE_SHARD
    | wire.FEATURE_SHARD_LIST
    | wire.FEATURE_CLUSTER
    | wire.FEATURE_RELAYED
    | wire.FEATURE_ENDINGS
    | wire.FEATURE_PRIORITIES
    | wire.FEATURE_REPLACE
    | wire.FEATURE_SITES
    | wire.FEATURE_SUPERSEDE
    | wire.FEATURE_ANSWERED
    | wire.FEATURE_WAIT_DETAILS
    | wire.FEATURE_HISTORIES
    | wire.FEATURE_STEPS
    | wire.FEATURE_STEP_RECOVERY
    | wire.FEATURE_TASKS
    | wire.FEATURE_MEMORY_HOLD
    | wire.FEATURE_HOLDUP_REASONS
)
# A supported broker grants these on every connection. The others depend on its situation.
_REQUIRED_FEATURES = _FEATURES & ~(wire.FEATURE_LOGIN | wire.FEATURE_CLUSTER | wire.FEATURE_RELAYED)

# A frozen node neither refuses nor closes connections. These limits keep a fail-over below 3 s.
_NEXT_ADDRESS_SECONDS = 0.5
_PROBE_AFTER_SECONDS = 1.0
_PROBE_TIMEOUT_SECONDS = 1.25
# Each candidate for the leader gets this long to accept the connection, and again to answer. A leader is slow while all
# clients reconnect, so the answer may also take a multiple of the time that the relayed connection took.
_CANDIDATE_SECONDS = 0.25
_SLOW_LEADER_FACTOR = 8
_MAX_SEARCH_SECONDS = 2.0
PROBE_ID = (1 << 64) - 1
_WRITE_BYTES = 256 << 10
_PROBE_CREDIT_BYTES = 1024
READ_BYTES = 64 << 10  # more than a TLS record, so TLS buffers nothing that select misses
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)

# How the threads that own a connection reconnect and end.
MIN_PAUSE_SECONDS, MAX_PAUSE_SECONDS = 0.05, 1.0
IDLE_SECONDS = 60.0
THREAD_EXIT_SECONDS = 2.0

codecs.lookup("idna")  # a name lookup needs it, and a finalizer at the interpreter's exit cannot import it
TEMPORARY = (
    Status.STORE_FAILED,
    Status.INTERNAL,
    Status.DRAINING,
    Status.TOO_MANY_CONNECTIONS,
    Status.TIMEOUT,
    Status.THROTTLED,
)
_log = logging.getLogger("leasemq")


class Connection:
    """Its methods raise OSError if the connection fails, and StatusError if the broker refuses a request."""

    def __init__(self, home: Home) -> None:
        self._home = home
        self._socket: socket.socket | None = None
        self._unread = b""  # what a borrower has received and not handled
        # The id of the first request is a newline, so that an HTTP server refuses it without waiting for more.
        self._request_id = ord("\n") - 1
        self._client_id = secrets.randbits(64) or 1
        self._connections = 0
        self._endpoint: Endpoint | None = None  # of the latest connection
        self._patience = _NEXT_ADDRESS_SECONDS
        self._cluster = False  # remembered across connections
        self._probing = False
        self.limits = wire.Hello(0, wire.MAX_FRAME_BYTES, wire.MAX_BODY_BYTES, 0)
        self._epoch = 0
        self._identity = ""
        self._site = 0
        self._open_seconds = 0.0
        self._recheck_at: float | None = None

    def open(self, settings: Mapping[str, str], timeout: float) -> None:
        """Connects to a broker, and logs in. Raises ValueError for settings that cannot work."""
        self.close()
        addresses = _settings.parse_addresses(settings.get(_settings.ADDR, ""))
        context = _settings.tls_context(settings)
        try:
            search = Search(self._home.resolver.resolve(addresses, timeout))
            self._greet_any(search, context, settings.get(_settings.SERVER_NAME), timeout)
            if self.limits.features & wire.FEATURE_LOGIN:
                self._log_in(settings, timeout)
            if self._home.shards:
                self._compare_shard_lists(timeout)
        except BaseException:
            self.close()
            raise
        self._probing = bool(self.limits.features & wire.FEATURE_CLUSTER)
        self._cluster |= self._probing
        self._recheck_at = self._home.next_recheck()

    def _compare_shard_lists(self, timeout: float) -> None:
        """Warns once if the shard has another list than the Sender, as after a restore of an old backup."""
        home = self._home
        try:
            stored = wire.parse_shard_list(self.call(wire.SHOW_SHARDS, b"", timeout))
        except StatusError as error:
            if error.status == Status.THROTTLED:  # the sends get their own answers
                return
            raise
        if stored is None or stored == home.stored_shards:
            return
        home.stored_shards = stored
        if stored != home.shards:
            has = f"the list {','.join(stored)} instead of {','.join(home.shards)}" if stored else "no list"
            _log.warning("shard %s has %s; run leasemq shard check", home.shard, has)

    def _greet_any(self, search: Search, context: ssl.SSLContext | None, name: str | None, timeout: float) -> None:
        """Tries each endpoint at most once, and keeps a connection to the Sender's cluster."""
        untried, patience = self._plan(search, timeout)
        with contextlib.ExitStack() as unused:
            answers: dict[Endpoint, Connection] = {}
            while untried and not (answers and self._home.is_decided(search)):
                endpoint, other = untried.pop(0), Connection(self._home)
                unused.callback(other.close)  # enter_context imports, which fails at the exit
                if other._try(endpoint, search, context, name, patience):
                    answers[endpoint] = other
            if any(isinstance(error, TimeoutError) for error in search.errors.values()):
                self._patience = 1.5 * patience  # the network may just be slow
            if not (chosen := self._home.choose(search, timeout)):
                raise _explain(search)
            chosen = next((e for e, other in answers.items() if answers[chosen]._is_relayed_to(other)), chosen)
            self._take(answers[chosen], chosen)
        self._home.single_broker = None if self.limits.features & wire.FEATURE_CLUSTER else chosen
        if self.limits.features & wire.FEATURE_RELAYED and (candidates := [*untried, *search.errors]):
            wait = max(_CANDIDATE_SECONDS, _SLOW_LEADER_FACTOR * answers[chosen]._open_seconds)
            share = min(timeout / 2, _MAX_SEARCH_SECONDS) / (len(search.endpoints) - 1)
            self._prefer_leader(candidates, context, name, min(wait, share))
        self._patience = 1.5 * patience  # in case the next answer is too slow
        self._supersede(patience)
        self._patience = _NEXT_ADDRESS_SECONDS

    def _plan(self, search: Search, timeout: float) -> tuple[list[Endpoint], float]:
        """Returns the endpoints in the order in which to try them, and the seconds to wait for each."""
        endpoints, single = search.endpoints, self._home.single_broker
        if single in endpoints and search.has_one_name():
            return sorted(endpoints, key=lambda endpoint: endpoint != single), timeout
        if count_nodes(endpoints) > 1 or self._cluster:
            timeout = min(timeout / len(endpoints), self._patience)
        # The node that was lost is the least promising one, apart from names that cannot be resolved.
        first = endpoints.index(self._endpoint) + 1 if self._endpoint in endpoints else 0
        return sorted(endpoints[first:] + endpoints[:first], key=lambda endpoint: not endpoint.ip), timeout

    def _try(
        self, endpoint: Endpoint, search: Search, context: ssl.SSLContext | None, name: str | None, timeout: float
    ) -> bool:
        """Greets an endpoint, records the outcome in search, and reports whether a broker has answered."""
        began = time.monotonic()
        connect = endpoint.connect_within if search.identities else endpoint.connect
        try:
            self._greet(connect(timeout), endpoint, context, name, timeout)
        except (OSError, StatusError, UnicodeError) as error:
            search.errors[endpoint] = error
            if self._socket:
                search.unidentified.append(endpoint)
            self.close()
            return False
        search.identities[endpoint], self._open_seconds = self._identity, time.monotonic() - began
        return True

    def _take(self, other: Connection, endpoint: Endpoint) -> None:
        """Takes over the greeted socket of another connection."""
        self.close()
        self._socket, self._endpoint, self._probing = other.detach(), endpoint, False
        self.limits, self._epoch, self._identity = other.limits, other._epoch, other._identity
        self._home.join_site(other._identity, other._site)
        self._request_id = max(self._request_id, other._request_id)

    def _greet(
        self,
        connected: socket.socket,
        endpoint: Endpoint,
        context: ssl.SSLContext | None,
        name: str | None,
        timeout: float,
    ) -> None:
        self._socket = connected
        self._socket.settimeout(timeout)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context:
            self._socket = context.wrap_socket(self._socket, server_hostname=name or endpoint.host)
        answer = self.call(wire.HELLO, _hello_request(), timeout)
        self.limits, self._epoch = wire.parse_hello(answer), wire.parse_hello_epoch(answer)
        if wire.parse_hello_version(answer) < wire.REQUIRED_VERSION or _REQUIRED_FEATURES & ~self.limits.features:
            advice = "this client needs a broker of version 0.12 or later: upgrade the broker"
            raise StatusError(Status.UNSUPPORTED, advice)
        if (expected := self._home.shard) and (stated := wire.parse_hello_shard(answer)) not in ("", expected):
            raise ProtocolError(f"wrong shard: the address of shard {expected} leads to shard {stated!r}")
        self._identity, self._site = wire.parse_hello_identity(answer), wire.parse_hello_site(answer)
        self._home.check_site(endpoint, self._identity, self._site)

    def _prefer_leader(
        self, candidates: list[Endpoint], context: ssl.SSLContext | None, name: str | None, timeout: float
    ) -> None:
        """Replaces a relayed connection with a direct one, if the leader answers at one of the other addresses.

        One search for each connection suffices, because a change of leader closes all connections.
        """
        for endpoint in candidates:
            other = Connection(self._home)
            with contextlib.closing(other), contextlib.suppress(OSError, StatusError, UnicodeError):
                connected = endpoint.connect_within(min(timeout, _CANDIDATE_SECONDS))
                other._greet(connected, endpoint, context, name, timeout)
                self._home.report(endpoint, other._identity)
                if self._is_relayed_to(other):
                    self._take(other, endpoint)
                    return

    def _is_relayed_to(self, other: Connection) -> bool:
        """Reports whether this connection is relayed to the leader that the other one reaches directly."""
        relayed = bool(self.limits.features & wire.FEATURE_RELAYED)
        direct = other.limits.features & (wire.FEATURE_CLUSTER | wire.FEATURE_RELAYED) == wire.FEATURE_CLUSTER
        # The epoch tells that leader from a former one that still answers.
        return relayed and direct and (other._identity, other._epoch) == (self._identity, self._epoch)

    def _supersede(self, timeout: float) -> None:
        # The broker closes the older connection, whose last request could otherwise be stored after newer ones.
        self._connections += 1
        hello = wire.superseding_hello_request(_hello_request(), self._client_id, self._connections)
        self.call(wire.HELLO, hello, timeout)

    def close(self) -> None:
        """Closes the descriptor without a shutdown, so a forked child does not disturb its parent's connection."""
        if connected := self.detach():
            connected.close()

    def detach(self) -> socket.socket | None:
        """Forgets the socket without closing it."""
        connected, self._socket, self._unread = self._socket, None, b""
        return connected

    def is_outdated(self) -> bool:
        """Reports whether the owner must connect again, because this may be the wrong cluster."""
        if self._recheck_at is None:
            return False
        return self._identity not in ("", self._home.identity) or time.monotonic() >= self._recheck_at

    def is_usable(self) -> bool:
        """Reports whether the connection is open and silent. The broker pushes to a sender only before it closes."""
        if not self._socket or self._unread or self.is_outdated():
            return False
        self._socket.settimeout(0)
        try:
            self._socket.recv(1)
        except BlockingIOError, ssl.SSLWantReadError:
            return True
        except OSError:
            pass
        return False

    def nonblocking_socket(self) -> socket.socket:
        """Returns the open socket, for an owner that sends many requests at a time instead of using call."""
        assert self._socket
        self._socket.setblocking(False)
        return self._socket

    def idle_socket(self) -> socket.socket | None:
        """Returns the non-blocking socket for a Lender, or None if the connection cannot be lent."""
        return self.nonblocking_socket() if self._socket and not self._unread else None

    def next_request_id(self) -> int:
        self._request_id += 1
        return self._request_id

    def request_credit_bytes(self) -> int:
        """Returns the most that unanswered requests may add up to, which leaves room for a probe."""
        return self.limits.credit_bytes - _PROBE_CREDIT_BYTES

    def probe_times(self, timeout: float) -> tuple[float, float]:
        """Returns the seconds of silence after which to probe the broker, and the seconds that it has to answer."""
        if self._probing:
            return _PROBE_AFTER_SECONDS, _PROBE_TIMEOUT_SECONDS
        return max(timeout / 2, _PROBE_AFTER_SECONDS), max(timeout / 2, _PROBE_TIMEOUT_SECONDS)

    def call(self, opcode: int, body: bytes, timeout: float, flags: int = 0) -> bytes:
        """Sends a request and returns the body of its answer. The timeout applies to each write and read."""
        assert self._socket
        self._socket.settimeout(self._max_silence(timeout))
        unsent = memoryview(wire.frame(opcode, flags, self.next_request_id(), body))
        while unsent:  # sendall would apply the timeout to the whole frame
            unsent = unsent[self._socket.send(unsent[:_WRITE_BYTES]) :]
        return self.receive(opcode, timeout)

    def _max_silence(self, timeout: float) -> float:
        return min(timeout, _PROBE_AFTER_SECONDS + _PROBE_TIMEOUT_SECONDS) if self._probing else timeout

    def receive(self, opcode: int, timeout: float, received: bytes = b"") -> bytes:
        """Returns the body of the answer to the latest request. ``received`` has been read from the socket before."""
        assert self._socket
        self._unread += received
        deadline = time.monotonic() + timeout
        while True:
            first = self._await_byte(deadline) if self._probing else b""
            self._socket.settimeout(self._max_silence(timeout))
            header = wire.parse_header(first + self._read(wire.HEADER_BYTES - len(first)))
            answer = self._read(header.body_bytes)
            if header.opcode == wire.GOODBYE:
                error = wire.parse_error(header.status, answer)
                if opcode == wire.SEND:  # a GOODBYE does not say what became of the request
                    raise ConnectionError(f"the broker closed the connection: {error}")
                raise error
            if header.flags & wire.FLAG_PUSH or header.request_id == PROBE_ID:
                continue
            if (header.opcode, header.request_id) != (opcode, self._request_id):
                raise ProtocolError("the broker answered another request")
            if header.status != Status.OK:
                raise wire.parse_error(header.status, answer)
            return answer

    def _await_byte(self, deadline: float) -> bytes:
        """Reads one byte. It probes a silent leader with HELLO, which is answered without waiting for any disk."""
        assert self._socket
        if (left := deadline - time.monotonic()) <= 0:
            raise TimeoutError("timed out")
        self._socket.settimeout(min(left, _PROBE_AFTER_SECONDS))
        try:
            return self._read(1)
        except TimeoutError:
            if left <= _PROBE_AFTER_SECONDS:
                raise
        self._socket.settimeout(min(left - _PROBE_AFTER_SECONDS, _PROBE_TIMEOUT_SECONDS))
        self._socket.sendall(probe_frame())
        return self._read(1)

    def _read(self, count: int) -> bytes:
        assert self._socket
        data, self._unread = self._unread[:count], self._unread[count:]
        while len(data) < count:
            part = self._socket.recv(count - len(data))
            if not part:
                raise ConnectionError("the broker closed the connection")
            data += part
        return data

    def _log_in(self, settings: Mapping[str, str], timeout: float) -> None:
        def step(mechanism: str, data: bytes) -> tuple[bool, bytes]:
            return wire.parse_login(self.call(wire.LOGIN, wire.login_request(mechanism, data), timeout))

        user = settings.get(_settings.USER)
        if not user and settings.get(_settings.CERT):
            step("EXTERNAL", b"")
            return
        password = _settings.password(settings)
        if not user or not password:
            raise StatusError(
                Status.LOGIN_REQUIRED,
                f"the broker has users: set user and password, or {_settings.USER} and {_settings.PASSWORD_FILE}",
            )
        exchange = scram.Scram(user, password)
        done, challenge = step(scram.MECHANISM, exchange.first_message())
        if done and not challenge:  # the last user was deleted after HELLO
            return
        _, proof = step(scram.MECHANISM, exchange.final_message(challenge))
        exchange.verify(proof)


def _explain(search: Search) -> Exception:
    """Returns the most telling error of a search in which no endpoint has answered."""
    # A name may have addresses on which its broker does not listen.
    telling = search.unidentified if search.unidentified and search.has_one_name() else list(search.errors)
    errors = [search.errors[endpoint] for endpoint in telling]
    refused = next((error for error in errors if isinstance(error, ConnectionRefusedError)), None)
    if refused and count_nodes(search.endpoints) == 1:
        listen = search.endpoints[0].listed()
        return ConnectionRefusedError(f"{refused}. To start a broker there: leasemq broker --listen {listen}")
    # A broker's own refusal says more than an address that did not answer.
    error = next((error for error in errors if isinstance(error, StatusError | ssl.SSLError)), errors[-1])
    if is_permanent(error) and sum(map(is_permanent, errors)) <= search.count_silent():
        return ConnectionError(str(error))  # it may come from a foreign server, while the cluster elects a leader
    return error


def is_permanent(error: Exception) -> bool:
    """Reports whether another connection would fail in the same way."""
    if isinstance(error, ssl.SSLError):
        return not isinstance(error, ssl.SSLEOFError | ssl.SSLZeroReturnError | ssl.SSLSyscallError)
    return isinstance(error, ProtocolError)


def probe_frame() -> bytes:
    return wire.frame(wire.HELLO, 0, PROBE_ID, _hello_request())


def _hello_request() -> bytes:
    program = os.path.basename(sys.argv[0] if sys.argv else "")
    info = f"Python {program} at {socket.gethostname()}, process {os.getpid()}, leasemq-python {__version__}"
    return wire.hello_request(_FEATURES, info)
