"""Address lists and fail-overs. Proxies in front of one real broker play the nodes of a cluster."""

import socket
import struct
import threading
import types

import pytest
from conftest import PATIENCE, stored
from test_sender import read_frame, server

import leasemq
from leasemq._sender import connection, identity, wire


def exchange(upstream, request):
    upstream.sendall(request)
    answer = bytearray(read_frame(upstream))
    if answer[3] == wire.HELLO:
        answer[25 + 3] |= wire.FEATURE_CLUSTER >> 24
    return answer


def node(broker, before_answer=lambda client, upstream: None):
    def handle(client):
        with socket.create_connection(broker.addr.split(":")) as upstream:
            while True:
                answer = exchange(upstream, read_frame(client))
                if answer[3] == wire.SEND:
                    before_answer(client, upstream)
                client.sendall(answer)

    return server(handle)


def test_addresses_that_fail_are_skipped(broker, monkeypatch):
    monkeypatch.setattr(identity, "_ELECTION_SECONDS", 0)
    with socket.socket() as refuses, socket.create_server(("127.0.0.1", 0)) as hangs, server(lambda _: None) as closes:
        refuses.bind(("127.0.0.1", 0))
        addr = f":{refuses.getsockname()[1]}, :{hangs.getsockname()[1]},{closes},{broker.addr}"
        with leasemq.Sender(addr, timeout=600) as sender:
            sent = sender.send("t", "x")
    assert [message["id"] for message in stored(broker, "t")] == [sent.id]


def role(broker, seen, features=wire.FEATURE_CLUSTER, epoch=7):
    """Plays a node that adds features to its answers to HELLO. It appends the opcode of each request to seen."""

    def handle(client):
        with socket.create_connection(broker.addr.split(":")) as upstream:
            while True:
                request = read_frame(client)
                seen.append(request[3])
                upstream.sendall(request)
                answer = bytearray(read_frame(upstream))
                if answer[3] == wire.HELLO:
                    requested, answered = struct.unpack_from("<Q", request, 26) + struct.unpack_from("<Q", answer, 25)
                    struct.pack_into("<QI", answer, 25, answered | features & requested, epoch)
                    answer[50] = 0  # without an identity, the sender takes the first answer and looks for its leader
                client.sendall(answer)

    return server(handle)


FOLLOWER = wire.FEATURE_CLUSTER | wire.FEATURE_RELAYED
USED = [wire.HELLO, wire.HELLO, wire.SEND, wire.SEND]


@pytest.fixture
def patient(monkeypatch):
    """Keeps a slow machine from making the sender skip an address."""
    monkeypatch.setattr(connection, "_NEXT_ADDRESS_SECONDS", PATIENCE)
    monkeypatch.setattr(connection, "_CANDIDATE_SECONDS", PATIENCE)
    monkeypatch.setattr(connection, "_MAX_SEARCH_SECONDS", 10 * PATIENCE)


def send_twice(addr):
    with leasemq.Sender(addr, timeout=600) as sender:
        sender.send("t", "x")
        sender.send("t", "y")


@pytest.mark.parametrize(
    "second",
    [{"features": FOLLOWER}, {"epoch": 6}, {"epoch": 8}, {"features": 0}],
    ids=["follower", "former leader", "another cluster", "single broker"],
)
def test_the_leader_is_preferred(broker, patient, second):
    seen = [], [], [], []
    with (
        role(broker, seen[0], FOLLOWER) as a,
        role(broker, seen[1], **second) as b,
        role(broker, seen[2]) as leader,
        role(broker, seen[3], FOLLOWER) as d,
    ):
        send_twice(f"{a},{b},{leader},{d}")
    assert seen == ([wire.HELLO], [wire.HELLO], USED, [])


def test_a_sender_that_cannot_reach_the_leader_stays_relayed(broker, patient, monkeypatch):
    seen, prefer_leader = [], connection.Connection._prefer_leader
    monkeypatch.setattr(connection.Connection, "_prefer_leader", lambda *args: prefer_leader(*args[:-1], 0.05))
    with (
        role(broker, seen, FOLLOWER) as follower,
        socket.socket() as refuses,
        socket.create_server(("127.0.0.1", 0)) as hangs,
        server(lambda _: None) as closes,
    ):
        refuses.bind(("127.0.0.1", 0))
        send_twice(f"{follower},:{refuses.getsockname()[1]},:{hangs.getsockname()[1]},{closes}")
    assert seen == USED


def test_a_name_lookup_that_hangs_does_not_hold_up_the_search(broker, patient, monkeypatch):
    seen, sent, gave_up, look_up = [], threading.Event(), threading.Event(), socket.getaddrinfo

    def getaddrinfo(host, *args):
        if host != "hangs.test":
            return look_up(host, *args)
        if not sent.wait(PATIENCE):
            gave_up.set()
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    monkeypatch.setattr(connection, "_CANDIDATE_SECONDS", 0.05)
    with role(broker, seen, FOLLOWER) as follower:
        send_twice(f"{follower},hangs.test")
    sent.set()
    assert seen == USED and not gave_up.is_set()


@pytest.mark.parametrize(("relayed_seconds", "wait"), [(0, 0.25), (0.1, 0.8), (0.4, 1)])
def test_the_search_waits_longer_in_a_slow_cluster(broker, monkeypatch, relayed_seconds, wait):
    seen, waits = [], []
    clock = types.SimpleNamespace(monotonic=lambda: relayed_seconds if seen else 0)
    monkeypatch.setattr(connection, "time", clock)
    monkeypatch.setattr(connection, "_NEXT_ADDRESS_SECONDS", PATIENCE)
    monkeypatch.setattr(connection.Connection, "_prefer_leader", lambda *args: waits.append(args[-1]))
    with role(broker, seen, FOLLOWER) as follower, role(broker, seen) as b, role(broker, seen) as c:
        send_twice(f"{follower},{b},{c}")
    assert waits == [pytest.approx(wait)]


def test_a_frozen_leader_is_left(broker):
    unanswered, left = [], threading.Event()

    def freeze(client, _):
        try:
            while True:
                unanswered.append(read_frame(client)[3])
        finally:
            left.set()

    with node(broker, freeze) as a, node(broker) as b, leasemq.Sender(f"{a},{b}", timeout=600) as sender:
        sent = [sender.send("t", "x").id]
        while not unanswered:  # on a slow machine, the sender may have begun with b
            sender.close()
            sent.append(sender.send("t", "x").id)
        assert left.wait(PATIENCE)
    assert set(unanswered) == {wire.HELLO}
    assert sorted(message["id"] for message in stored(broker, "t")) == sorted(sent)


def test_a_leader_that_answers_probes_is_kept(broker):
    def answer_probes(client, upstream):
        for _ in range(3):
            client.sendall(exchange(upstream, read_frame(client)))

    with node(broker, answer_probes) as addr, leasemq.Sender(addr, timeout=PATIENCE) as sender:
        assert sender.send("t", "x").offset == 0


@pytest.mark.parametrize("addr", ["a,,b", "a,b/c", "leasemq://ada:secret,x@a,b"])
def test_invalid_lists(addr):
    with pytest.raises(ValueError, match="address") as error:
        leasemq.Sender(addr)
    assert "secret" not in str(error.value)
