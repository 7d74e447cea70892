"""The blocking and asynchronous interface for sending."""

from __future__ import annotations

import asyncio
import os
import threading
import weakref
from collections.abc import Iterable, Mapping
from concurrent.futures import Future
from datetime import datetime
from typing import TypeAlias, TypeVar

from . import _settings, _wire
from ._errors import BatchError, Error
from ._message import Duration, Message, Priority, Sent, check_name
from ._outbox import Outbox, Results

_Path: TypeAlias = str | os.PathLike[str]
_Self = TypeVar("_Self", bound="Sender")

_MAX_TIMEOUT_SECONDS = 600  # the broker recognizes a repeated message for 15 minutes


class Sender:
    """Sends messages. Any number of threads and event loops may share a Sender, and it is safe to use after a fork.

    It connects at the first send, and again whenever the connection is lost. An argument that is None is taken from the
    variable LEASEMQ_ plus its name in capitals. ``ca`` or ``cert`` implies ``tls``. ``timeout`` is the number of
    seconds for which a send keeps trying without progress. For a cluster, ``addr`` lists the nodes: ``"a,b,c"``.
    """

    def __init__(
        self,
        addr: str | None = None,
        *,
        user: str | None = None,
        password: str | None = None,
        password_file: _Path | None = None,
        tls: bool | None = None,
        ca: _Path | None = None,
        cert: _Path | None = None,
        cert_key: _Path | None = None,
        server_name: str | None = None,
        timeout: float = 10,
    ) -> None:
        if addr is not None:
            _settings.parse_addresses(addr)
        if not 0 < timeout <= _MAX_TIMEOUT_SECONDS:
            raise ValueError(f"timeout must be above 0 and at most {_MAX_TIMEOUT_SECONDS} seconds, not {timeout!r}")
        given = {
            _settings.ADDR: addr,
            _settings.USER: user,
            _settings.PASSWORD: password,
            _settings.PASSWORD_FILE: password_file,
            _settings.TLS: None if tls is None else str(bool(tls)).lower(),
            _settings.CA: ca,
            _settings.CERT: cert,
            _settings.CERT_KEY: cert_key,
            _settings.SERVER_NAME: server_name,
        }
        self._given = {name: os.fspath(value) for name, value in given.items() if value is not None}
        self._timeout = timeout
        self._lock = threading.Lock()
        self._outbox: Outbox | None = None
        _senders.add(self)

    def send(
        self,
        topic: str,
        body: object,
        *,
        key: str = "",
        order_key: str = "",
        unique_key: str = "",
        tag: str = "",
        properties: Mapping[str, str] | None = None,
        delay: Duration | datetime = 0,
        start_within: Duration = 0,
        priority: Priority = "normal",
    ) -> Sent:
        """Sends a message, and returns when it is stored. Message describes the arguments.

        A missing topic is created. Raises Refused, Unavailable or OutcomeUnknown.
        """
        message = _message(body, key, order_key, unique_key, tag, properties, delay, start_within, priority)
        return _only(_wait(self._submit(topic, [message])))

    async def asend(
        self,
        topic: str,
        body: object,
        *,
        key: str = "",
        order_key: str = "",
        unique_key: str = "",
        tag: str = "",
        properties: Mapping[str, str] | None = None,
        delay: Duration | datetime = 0,
        start_within: Duration = 0,
        priority: Priority = "normal",
    ) -> Sent:
        """Like send, without blocking the event loop. If the task is cancelled, the message may still be stored."""
        message = _message(body, key, order_key, unique_key, tag, properties, delay, start_within, priority)
        return _only(await asyncio.wrap_future(self._submit(topic, [message])))

    def send_batch(self, topic: str, messages: Iterable[object]) -> list[Sent]:
        """Sends any number of Message objects or bodies, in order.

        A batch is not atomic. If some messages fail, BatchError has the result of each. If a message is invalid,
        ValueError or TypeError is raised, and none is sent.
        """
        return _all(_wait(self._submit(topic, messages)))

    async def asend_batch(self, topic: str, messages: Iterable[object]) -> list[Sent]:
        """Like send_batch, without blocking the event loop."""
        return _all(await asyncio.wrap_future(self._submit(topic, messages)))

    def close(self) -> None:
        """Waits for the sends that are under way, and closes the connection. A later send connects again."""
        with self._lock:
            outbox, self._outbox = self._outbox, None
        if outbox:
            outbox.close()

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _submit(self, topic: str, messages: Iterable[object]) -> Future[Results]:
        check_name("topic", topic)
        if isinstance(messages, str | bytes | bytearray | Mapping):
            raise TypeError(f"a batch must be a list of messages, not one {type(messages).__name__}")
        encoded = [_wire.encode_message(m if isinstance(m, Message) else Message(m)) for m in messages]
        if not encoded:
            nothing: Future[Results] = Future()
            nothing.set_result([])
            return nothing
        with self._lock:
            self._outbox = self._outbox or Outbox(_settings.merge(self._given), self._timeout)
            return self._outbox.submit(topic, encoded)

    def _reconfigure(self, given: dict[str, str]) -> None:
        self._given = given
        self.close()


def _message(
    body: object,
    key: str,
    order_key: str,
    unique_key: str,
    tag: str,
    properties: Mapping[str, str] | None,
    delay: Duration | datetime,
    start_within: Duration,
    priority: Priority,
) -> Message:
    return Message(
        body,
        key=key,
        order_key=order_key,
        unique_key=unique_key,
        tag=tag,
        properties=properties,
        delay=delay,
        start_within=start_within,
        priority=priority,
    )


def _wait(future: Future[Results]) -> Results:
    try:
        return future.result()
    except BaseException:  # KeyboardInterrupt
        future.cancel()
        raise


def _only(results: Results) -> Sent:
    if isinstance(results[0], Error):
        raise results[0]
    return results[0]


def _all(results: Results) -> list[Sent]:
    sent = [result for result in results if isinstance(result, Sent)]
    if len(sent) < len(results):
        raise BatchError(results)
    return sent


_senders: weakref.WeakSet[Sender] = weakref.WeakSet()


def _reset_after_fork() -> None:
    """Gives the child connections and producer ids of its own. With its parent's, its messages would be duplicates."""
    for sender in _senders:
        if sender._outbox:
            sender._outbox.abandon()
        sender._lock, sender._outbox = threading.Lock(), None


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
