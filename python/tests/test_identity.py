"""Senders among foreign brokers. Proxies in front of one real broker play all nodes.

test_locator_scenarios.py checks the rules of the choice.
"""

import contextlib
import socket
import ssl
import struct
import threading
import types

import pytest
from conftest import PATIENCE
from test_sender import read_frame

import leasemq
from leasemq._sender import connection, endpoints, identity, wire

OWN, FOREIGN = "leasemq-own", "leasemq-foreign"
FROZEN, STOPPED = "frozen", "stopped"
A, B, C = "127.0.0.2", "127.0.0.3", "127.0.0.4"


class Network:
    """Replaces name lookups and connections. The name mq has the addresses of all nodes."""

    def __init__(self, broker, monkeypatch):
        self.nodes = {}  # the broker id, FROZEN or STOPPED of each address
        self.features = wire.FEATURE_CLUSTER
        self.followers = set()
        self.timeouts = set()
        self.used = []  # the address of each request other than HELLO
        self._broker = broker
        monkeypatch.setattr(socket, "create_connection", self._connect)
        monkeypatch.setattr(socket, "getaddrinfo", lambda _, port, *__: [((ip, port),) for ip in self.nodes])

    def _connect(self, address, timeout):
        self.timeouts.add(timeout)
        ip = address[0]
        if self.nodes[ip] == STOPPED:
            raise ConnectionRefusedError("refused")
        if self.nodes[ip] == FROZEN:
            return FrozenSocket()
        with socket.create_server(("127.0.0.1", 0)) as listener:
            client = socket.socket()
            client.connect(listener.getsockname())
            threading.Thread(target=self._serve, args=(listener.accept()[0], ip), daemon=True).start()
        return client

    def _serve(self, client, ip):
        host, port = self._broker.addr.split(":")
        with client, socket.socket() as upstream, contextlib.suppress(OSError):
            upstream.connect((host, int(port)))
            while True:
                upstream.sendall(read_frame(client))
                answer = read_frame(upstream)
                if answer[3] == wire.HELLO:
                    body = bytearray(answer[24:49] + wire.short(self.nodes[ip].encode()))
                    features = self.features | (wire.FEATURE_RELAYED if ip in self.followers else 0)
                    struct.pack_into("<Q", body, 1, wire.parse_hello(body).features | features)
                    header = wire.parse_header(answer[:24])
                    answer = wire.frame(wire.HELLO, header.flags, header.request_id, bytes(body))
                else:
                    self.used.append(ip)
                client.sendall(answer)


class FrozenSocket(socket.socket):
    def send(self, *_):
        raise TimeoutError("timed out")


@pytest.fixture
def network(broker, monkeypatch):
    monkeypatch.setattr(connection, "_NEXT_ADDRESS_SECONDS", PATIENCE)
    monkeypatch.setattr(identity, "_LEAVE_AFTER_SECONDS", 0)
    monkeypatch.setattr(identity, "_ELECTION_SECONDS", PATIENCE)
    return Network(broker, monkeypatch)


def connect(home, addr="mq"):
    with contextlib.closing(connection.Connection(home)) as opened:
        opened.open({"LEASEMQ_ADDR": addr}, PATIENCE)


@pytest.mark.parametrize("addr", ["mq", f"{A},{B},{C}"])
@pytest.mark.parametrize("first", [FROZEN, STOPPED, FOREIGN])
def test_a_new_sender_finds_the_leader_of_most_addresses(network, caplog, addr, first):
    network.nodes, network.followers = {A: first, B: OWN, C: OWN}, {B}
    with leasemq.Sender(addr, timeout=600) as sender:
        sender.send("t", "x")
    assert network.used == [C]
    assert (A in caplog.text) == (first == FOREIGN)


def test_all_connections_of_a_sender_stay_with_its_cluster(network, caplog):
    network.nodes = {A: OWN}
    with leasemq.Sender("mq", timeout=600) as sender:
        sender.send("t", "x")
        sender.close()
        network.nodes, network.used = {A: FOREIGN, B: FOREIGN, C: OWN}, []
        sender.status(sender.send("t", "x"))
    assert set(network.used) == {C}
    assert caplog.text.count(A) == 1


def test_tls_verifies_the_name(network, monkeypatch):
    network.nodes, names = {A: OWN, B: OWN}, set()

    def wrap_socket(_, connected, server_hostname):
        names.add(server_hostname)
        return connected

    monkeypatch.setattr(ssl.SSLContext, "wrap_socket", wrap_socket)
    with leasemq.Sender("mq", tls=True, timeout=600) as sender:
        sender.send("t", "x")
    assert names == {"mq"}


def test_a_single_broker_with_both_address_families_gets_the_whole_timeout(network, monkeypatch):
    monkeypatch.setattr(endpoints, "_dial_limits", lambda _: iter([2 * PATIENCE]))
    network.nodes, network.features = {"::1": STOPPED, A: OWN}, 0
    connect(identity.Home())
    assert network.timeouts == {PATIENCE}


def test_a_connected_sender_returns_to_its_broker(network, monkeypatch):
    clock = types.SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(connection, "time", clock)
    monkeypatch.setattr(identity, "time", clock)
    network.nodes, network.features = {A: OWN}, 0
    with leasemq.Sender("mq", timeout=600) as sender:
        sender.send("t", "x")
        sender.close()
        network.nodes = {A: FOREIGN}
        sender.status(sender.send("t", "x"))
        network.nodes, network.used = {A: FOREIGN, B: OWN}, []
        clock.monotonic = lambda: 60
        sender.status(sender.send("t", "x"))
    assert set(network.used) == {B}
