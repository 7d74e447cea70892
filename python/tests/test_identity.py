"""Foreign brokers and names with several addresses. Proxies in front of one real broker play all nodes."""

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

OWN, FOREIGN, UNSTATED = "leasemq-own", "leasemq-foreign", "leasemq"
FROZEN, STOPPED = "frozen", "stopped"
A, B, C = "127.0.0.2", "127.0.0.3", "127.0.0.4"


class Network:
    """Replaces name lookups and connections. The name mq has the addresses of all nodes."""

    def __init__(self, broker, monkeypatch):
        self.nodes = {}  # the broker id, FROZEN or STOPPED of each address
        self.features = wire.FEATURE_CLUSTER
        self.followers = set()
        self.sites = {}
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
                    if ip in self.sites:
                        body += struct.pack("<HI", 0, self.sites[ip])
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


@pytest.mark.parametrize("others", [{B: FROZEN, C: FOREIGN}, {B: STOPPED, C: STOPPED}], ids=["no leader", "stopped"])
def test_a_cluster_is_not_left_in_an_outage(network, others):
    network.nodes, home = {A: OWN}, identity.Home()
    connect(home)
    network.nodes = {A: FOREIGN} | others
    with pytest.raises(ConnectionError, match="belongs to another cluster"):
        connect(home)


def test_a_new_sender_waits_for_an_election_but_not_forever(network, monkeypatch, caplog):
    network.nodes, home = {A: OWN, B: FROZEN, C: FROZEN}, identity.Home()
    with pytest.raises(ConnectionError, match="too few addresses"):
        connect(home)
    monkeypatch.setattr(identity, "_ELECTION_SECONDS", 0)
    connect(home)
    assert "too few addresses" in caplog.text


@pytest.mark.parametrize(
    ("features", "after", "kept"),
    [
        (0, {A: FOREIGN, B: STOPPED, C: STOPPED}, FOREIGN),
        (wire.FEATURE_CLUSTER, {A: STOPPED, B: FOREIGN, C: FOREIGN}, FOREIGN),
        (wire.FEATURE_CLUSTER, {A: FOREIGN, B: UNSTATED}, OWN),
    ],
    ids=["emptied broker", "emptied cluster", "older leader"],
)
def test_a_replaced_cluster_is_followed(network, caplog, features, after, kept):
    network.nodes, network.features, home = {A: OWN}, features, identity.Home()
    connect(home)
    network.nodes = after
    connect(home)
    assert home.identity == kept
    assert ("moving to another cluster" in caplog.text) == (kept != OWN)


def test_tls_verifies_the_name(network, monkeypatch):
    network.nodes, names = {A: OWN, B: OWN}, set()

    def wrap_socket(_, connected, server_hostname):
        names.add(server_hostname)
        return connected

    monkeypatch.setattr(ssl.SSLContext, "wrap_socket", wrap_socket)
    with leasemq.Sender("mq", tls=True, timeout=600) as sender:
        sender.send("t", "x")
    assert names == {"mq"}


def test_a_majority_overrules_the_choice_of_a_minority(network, caplog):
    network.nodes, home = {A: FOREIGN, B: STOPPED, C: STOPPED}, identity.Home()
    connect(home)
    assert "too few addresses" in caplog.text
    network.nodes |= {B: OWN, C: OWN}
    connect(home)
    assert home.identity == OWN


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


def test_a_name_in_a_list_keeps_its_addresses_while_dns_fails(network, monkeypatch):
    def fail(*_):
        raise socket.gaierror

    monkeypatch.setattr(endpoints, "_SLOW_LOOKUP_SECONDS", PATIENCE)
    network.nodes, resolver, addresses = {A: OWN, B: OWN}, endpoints.Resolver(), [("mq", 1), (C, 1)]
    resolver.resolve(addresses, PATIENCE)
    monkeypatch.setattr(socket, "getaddrinfo", fail)
    assert [endpoint.ip for endpoint in resolver.resolve(addresses, PATIENCE)] == [A, B, C]


@pytest.mark.parametrize(
    ("blue", "code", "moves"),
    [([A], socket.EAI_NONAME, True), ([A, B], socket.EAI_NONAME, False), ([A], socket.EAI_AGAIN, False)],
    ids=["the name has ended", "the name had most nodes", "DNS fails"],
)
def test_a_name_that_does_not_exist_counts_as_a_stopped_node(network, monkeypatch, blue, code, moves):
    def fail(*_):
        raise socket.gaierror(code, "no address")

    monkeypatch.setattr(endpoints, "_SLOW_LOOKUP_SECONDS", PATIENCE)
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, port, *__: [((ip, port),) for ip in blue])
    network.nodes, home = {A: OWN, B: OWN, C: FOREIGN}, identity.Home()
    connect(home, f"blue,{C}")
    network.nodes |= {A: STOPPED, B: STOPPED}
    monkeypatch.setattr(socket, "getaddrinfo", fail)
    with contextlib.nullcontext() if moves else pytest.raises(ConnectionError, match="to move at once"):
        connect(home, f"blue,{C}")
    assert home.identity == (FOREIGN if moves else OWN)


@pytest.mark.parametrize(
    ("own", "back_after_seconds", "kept"),
    [([A], 599, OWN), ([A], 601, FOREIGN), ([A, B], 86_400, OWN)],
    ids=["soon after the short wait", "long after the short wait", "long after the long wait"],
)
def test_a_return_is_limited_only_after_the_short_wait(network, monkeypatch, caplog, own, back_after_seconds, kept):
    clock = types.SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(identity, "time", clock)
    monkeypatch.setattr(identity, "_LEAVE_FOR_MINORITY_SECONDS", 0)
    home = identity.Home()
    for state, expected in [(OWN, OWN), (STOPPED, FOREIGN)]:
        network.nodes = dict.fromkeys(own, state) | {C: FOREIGN}
        connect(home)
        assert home.identity == expected
    clock.monotonic = lambda: back_after_seconds
    network.nodes[A] = OWN
    connect(home)
    assert (home.identity, home.next_recheck()) == (kept, None)
    assert ("is final" in caplog.text) == (kept == FOREIGN)


def test_a_sender_never_returns_to_a_site_that_a_standby_has_replaced(network):
    home, settings = identity.Home(), {"LEASEMQ_ADDR": "mq:7650"}
    network.sites = {A: 1, B: 2}

    def connect_to(ip):
        network.nodes = {ip: OWN}
        with contextlib.closing(connection.Connection(home)) as opened:
            opened.open(settings, PATIENCE)

    connect_to(A)
    connect_to(B)
    with pytest.raises(ConnectionError, match="a promoted standby has replaced"):
        connect_to(A)
    connect_to(C)  # a restored backup states no site
    connect_to(B)
