"""Runs the scenarios of client/internal/locator/testdata, whose README describes them. No socket is opened."""

import concurrent.futures
import contextlib
import socket
import struct

import pytest
from conftest import ROOT

from leasemq._sender import connection, endpoints, identity, wire

TIMEOUT_SECONDS, RETRY_SECONDS = 10.0, 0.25
ROLES = {"single": 0, "leader": wire.FEATURE_CLUSTER, "follower": wire.FEATURE_CLUSTER | wire.FEATURE_RELAYED}
WARNINGS = {
    "moving to another cluster": "warns of a move",
    "too few addresses": "warns that the choice is unconfirmed",
    "is final": "warns that the move is final",
}
ADVICE = {"to move at once": "the error says how to move at once", "a promoted standby": "the error names the standby"}


def read_scenarios():
    for path in sorted((ROOT / "client/internal/locator/testdata/scenarios").iterdir()):
        lines = [*path.read_text().splitlines(), ""]
        for start in (i for i, line in enumerate(lines) if line == "scenario"):
            middle = lines.index("----", start)
            expected = lines[middle + 1 : lines.index("", middle)]
            yield pytest.param(lines[start + 1 : middle], expected, id=f"{path.name}:{start + 1}")


class RunEnded(BaseException):
    """Ends an attempt to connect, because the time of a run has passed."""


class Clock:
    def __init__(self):
        self.now = self.end = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now = min(self.now + seconds, self.end)
        if self.now == self.end:
            raise RunEnded


class Socket:
    """A connection to a node, which answers each request as a HELLO."""

    def __init__(self, name, description, clock):
        self.name, self._description, self._clock = name, description, clock
        self._timeout, self._unread = 0, b""

    def settimeout(self, timeout):
        self._timeout = timeout

    def send(self, data):
        if self._description[0] in ROLES:
            header = wire.parse_header(bytes(data[: wire.HEADER_BYTES]))
            self._unread += wire.frame(wire.HELLO, wire.FLAG_ANSWER, header.request_id, hello(*self._description))
        return len(data)

    def recv(self, count):
        if self._description == ["silent"]:
            self._clock.sleep(self._timeout)
            raise TimeoutError("timed out")
        data, self._unread = self._unread[:count], self._unread[count:]
        return data

    def setsockopt(self, *_):
        pass

    def close(self):
        pass


def hello(role, cluster, *options):
    numbers = {"epoch": 0, "site": 0} | {key: int(value) for key, value in (option.split("=") for option in options)}
    features = connection._REQUIRED_FEATURES | ROLES[role]
    broker_id = "leasemq" if cluster == "unstated" else f"leasemq-{cluster}"
    fixed = struct.pack("<BQIIII", wire.NEWEST_VERSION, features, numbers["epoch"], 1 << 20, 1 << 20, 1 << 20)
    return fixed + wire.short(broker_id.encode()) + struct.pack("<HI", 0, numbers["site"])


def call_at_once(function):
    result = concurrent.futures.Future()
    try:
        result.set_result(function())
    except OSError as error:
        result.set_exception(error)
    return result


def summarize(lines, phrases):
    return [summary for line in lines for part, summary in phrases.items() if part in line]


class Scenario:
    def __init__(self, monkeypatch, caplog):
        self.output = []
        self._clock, self._caplog, self._logged = Clock(), caplog, 0
        self._ips, self._nodes, self._names = {}, {}, {}
        self._connection, self._settings, self._error = connection.Connection(identity.Home()), {}, ""
        for module in (connection, endpoints, identity):
            monkeypatch.setattr(module, "time", self._clock)
        monkeypatch.setattr(endpoints, "_in_thread", call_at_once)
        monkeypatch.setattr(endpoints, "_round_trips", {})
        monkeypatch.setattr(socket, "create_connection", self._connect)
        monkeypatch.setattr(socket, "getaddrinfo", self._look_up)

    def execute(self, line):
        names, is_node, description = line.partition(":")
        match line.split():
            case _ if is_node:
                self._nodes |= dict.fromkeys(map(self._ip_of, names.split()), description.split())
                if self._current_node() in names.split():
                    self._connection.close()
            case "list", *hosts:
                hosts = [host if host in self._names else self._ip_of(host) for host in hosts]
                self._settings = {"LEASEMQ_ADDR": ",".join(f"[{h}]:1" if ":" in h else f"{h}:1" for h in hosts)}
            case "name", host, *nodes:
                self._names[host] = nodes
            case ["disconnect"]:
                self._connection.close()
            case "run", length:
                self._run(int(length[:-1]) * {"s": 1, "m": 60}[length[-1]])
                self.output.append(f"{length}: {'; '.join(self._take_facts())}")
            case ["skipped"]:
                lines = [line for line in self._caplog.messages if "ignoring a broker" in line]
                nodes = sorted(name for line in lines for name, ip in self._ips.items() if ip in line)
                self.output.append(f"skipped: {' '.join(nodes)}")
            case _:
                pytest.fail(f"unknown command: {line}")

    def _run(self, seconds):
        self._clock.end += seconds
        with contextlib.suppress(RunEnded):
            while True:
                if not self._current_node() or self._connection.is_outdated():
                    try:
                        self._connection.open(self._settings, TIMEOUT_SECONDS)
                    except OSError as error:
                        self._error = str(error)
                self._clock.sleep(RETRY_SECONDS)

    def _take_facts(self):
        node = self._current_node()
        facts = [f"at {node}"] if node else ["not connected", *summarize([self._error], ADVICE)]
        lines, self._logged = self._caplog.messages[self._logged :], len(self._caplog.messages)
        return facts + summarize(lines, WARNINGS)

    def _current_node(self):
        return self._connection._socket and self._connection._socket.name

    def _ip_of(self, name):
        prefix = "2001:db8::" if name.endswith("6") else "192.0.2."
        return self._ips.setdefault(name, f"{prefix}{100 + len(self._ips)}")

    def _look_up(self, host, port, *_):
        if code := {"missing": socket.EAI_NONAME, "failing": socket.EAI_AGAIN}.get(self._names[host][0]):
            raise socket.gaierror(code, "no address")
        return [((self._ip_of(node), port),) for node in self._names[host]]

    def _connect(self, address, timeout):
        ip = self._look_up(*address)[0][0][0] if address[0] in self._names else address[0]
        description = self._nodes.get(ip, ["stopped"])
        if description == ["stopped"]:
            raise ConnectionRefusedError("refused")
        if description == ["unreachable"]:
            self._clock.sleep(timeout)
            raise TimeoutError("timed out")
        return Socket(next(name for name in self._ips if self._ips[name] == ip), description, self._clock)


@pytest.mark.parametrize(("lines", "expected"), list(read_scenarios()))
def test_a_sender_chooses_its_broker_as_the_go_client_does(monkeypatch, caplog, lines, expected):
    scenario = Scenario(monkeypatch, caplog)
    for line in lines:
        scenario.execute(line)
    assert scenario.output == expected
