"""Dials that hang, as they do when a load balancer passes them to a dead node, and dials that are only slow."""

import math
import socket
import types

import pytest

from leasemq._sender import endpoints

ENDPOINT = endpoints.Endpoint("mq", 1, "127.0.0.1")
HANGS, NEARBY = math.inf, 0.001


class Network:
    """Replaces dials, lookups and the clock."""

    def __init__(self, monkeypatch):
        self.now, self.dials, self.ip = 0.0, 0, ENDPOINT.ip
        self.timeout_error, self._outcomes = TimeoutError, []
        monkeypatch.setattr(socket, "create_connection", self._dial)
        monkeypatch.setattr(socket, "getaddrinfo", lambda _, port, *__: [((self.ip, port),)])
        monkeypatch.setattr(endpoints, "time", types.SimpleNamespace(monotonic=lambda: self.now))
        monkeypatch.setattr(endpoints, "_round_trips", {})
        monkeypatch.setattr("leasemq._interrupts.start_thread", lambda _, run: run())

    def connect(self, *outcomes):
        """Returns the seconds that a connection takes. Each dial has a round trip or an error, and the last repeats."""
        self.now, self.dials, self._outcomes = 0.0, 0, outcomes
        ENDPOINT.connect(10)
        return pytest.approx(self.now)

    def _dial(self, _, timeout):
        outcome = self._outcomes[min(self.dials, len(self._outcomes) - 1)]
        self.dials += 1
        if isinstance(outcome, Exception):
            raise outcome
        self.now += min(outcome, timeout)
        if outcome > timeout:
            raise self.timeout_error("timed out")


@pytest.fixture
def network(monkeypatch):
    return Network(monkeypatch)


def test_a_dial_that_hangs_is_replaced(network):
    assert network.connect(HANGS, NEARBY) == 1 + NEARBY
    assert network.connect(*[HANGS] * 7, NEARBY) == 7 * 0.05 + NEARBY


def test_a_dial_that_hangs_does_not_slow_down_another_sender(network, monkeypatch):
    network.connect(NEARBY)

    def dial_while_another_sender_connects(*_):
        monkeypatch.setattr(socket, "create_connection", network._dial)
        assert network.connect(HANGS, NEARBY) == 0.05 + NEARBY

    monkeypatch.setattr(socket, "create_connection", dial_while_another_sender_connects)
    ENDPOINT.connect(10)


def test_the_round_trip_is_forgotten_after_a_failure(network):
    network.connect(NEARBY)
    with pytest.raises(TimeoutError):
        network.connect(HANGS)
    assert network.connect(0.6) == 0.6


def test_a_long_round_trip_takes_one_dial(network):
    for _ in range(2):
        assert network.connect(0.6) == 0.6
        assert network.dials == 1


def test_a_network_that_has_become_slow_still_connects(network):
    network.connect(NEARBY)
    network.connect(3)
    assert network.connect(3) == 3
    network.connect(0.3)
    assert network.connect(0.7) == 2 * 0.3 + 0.7


def test_a_slow_socks_proxy_connects(network):
    network.timeout_error = OSError
    network.connect(1.5)


def test_dials_end_with_the_timeout(network):
    with pytest.raises(TimeoutError):
        network.connect(HANGS)
    assert network.now == pytest.approx(10)


def test_a_later_refusal_ends_the_attempt(network):
    with pytest.raises(ConnectionRefusedError):
        network.connect(HANGS, ConnectionRefusedError("refused"), NEARBY)


def test_an_address_that_its_name_has_lost_is_given_up(network):
    network.ip = "127.0.0.2"
    with pytest.raises(TimeoutError, match="mq has another address"):
        network.connect(HANGS)
