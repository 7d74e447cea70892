"""Dials that hang, as they do when a load balancer passes them to a dead node."""

import socket
import threading

import pytest

from leasemq._sender.endpoints import Endpoint

ENDPOINT = Endpoint("mq", 1, "127.0.0.1")


@pytest.fixture
def dials(monkeypatch):
    """A list with the outcome of each dial. None hangs until the end of the test, as do all further dials."""
    outcomes, ended = [], threading.Event()

    def dial(*_):
        outcome = outcomes.pop(0) if outcomes else None
        if outcome is None:
            ended.wait(20)
            raise TimeoutError("the dial has hung")
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    monkeypatch.setattr(socket, "create_connection", dial)
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, port, *__: [(("127.0.0.1", port),)])
    yield outcomes
    ended.set()


def test_a_later_dial_overtakes_those_that_hang(dials):
    with socket.socket() as connected:
        dials += [None, None, TimeoutError("timed out"), None, connected]
        assert ENDPOINT.connect(60) is connected


def test_a_later_refusal_ends_the_attempt(dials):
    dials += [None, ConnectionRefusedError("refused")]
    with pytest.raises(ConnectionRefusedError):
        ENDPOINT.connect(60)


def test_an_address_that_its_name_has_lost_is_given_up(dials, monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, port, *__: [(("127.0.0.2", port),)])
    with pytest.raises(TimeoutError, match="mq has another address"):
        ENDPOINT.connect(60)


def test_a_dial_needs_no_thread(dials, monkeypatch):
    def refuse(*_):
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr("leasemq._interrupts.start_thread", refuse)
    with socket.socket() as connected:
        dials.append(connected)
        assert ENDPOINT.connect(60) is connected
