"""A lone caller that borrows the connection of the SendQueue."""

import contextlib
import itertools
import math
import signal
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import PATIENCE, wait_for
from test_sender import bodies, read_frame

import leasemq
from leasemq._sender import jobwire, lender, tracking, wire
from leasemq._sender.requestqueue import Request


@pytest.fixture(autouse=True)
def patient_borrowers(monkeypatch):
    monkeypatch.setattr(lender, "_ANSWER_SECONDS", 2 * PATIENCE)
    monkeypatch.setattr(lender, "_RETURN_SECONDS", 2 * PATIENCE)


def until_lendable(sender):
    """Opens both connections with a first job, and returns the job when the thread that sends is parked."""
    sent = sender.send("t", "first")
    sender.status(sent)
    wait_for(lambda: sender._send_queue()._lender._socket, "a parked thread")
    return sent


class Proxy:
    """Passes requests and answers, except that ``once`` handles the next answer in its place."""

    def __init__(self, broker, listener):
        self.broker, self.listener, self.connections, self.once = broker, listener, 0, None
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while client := self.listener.accept()[0]:
                self.connections += 1
                threading.Thread(target=self.serve, args=(client,), daemon=True).start()

    def serve(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(self.broker.addr.split(":")) as upstream:
            while True:
                upstream.sendall(read_frame(client))
                answer = read_frame(upstream)
                handle, self.once = self.once or socket.socket.sendall, None
                handle(client, answer)


@pytest.fixture
def proxy(broker):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        proxy = Proxy(broker, listener)
        with leasemq.Sender(f"127.0.0.1:{listener.getsockname()[1]}", timeout=PATIENCE) as proxy.sender:
            proxy.first = until_lendable(proxy.sender)
            yield proxy


def send(proxy):
    proxy.sender.send("t", "second")
    return ["first", "second"]


def status(proxy):
    assert proxy.sender.status(proxy.first).state == "ready"
    return ["first"]


both_calls = pytest.mark.parametrize("call", [send, status])


def test_a_lone_send_needs_no_other_thread(broker, proxy, monkeypatch):
    changed = proxy.sender._send_queue()._lender._changed
    with monkeypatch.context() as patch:
        patch.setattr(changed, "notify_all", lambda: pytest.fail("the thread was woken"))
        assert send(proxy) == sorted(bodies(broker))


@pytest.mark.parametrize("early_bytes", [0, 10, 30])
def test_the_thread_reads_the_rest_of_a_late_answer(broker, proxy, monkeypatch, early_bytes):
    def delay(client, answer):
        client.sendall(answer[:early_bytes])
        wait_for(lambda: not proxy.sender._send_queue()._lender._socket, "the thread to take over")
        client.sendall(answer[early_bytes:])

    if not early_bytes:
        monkeypatch.setattr(lender, "_ANSWER_SECONDS", 0)
    proxy.once = delay
    assert send(proxy) == sorted(bodies(broker))
    assert proxy.connections == 2


@both_calls
def test_the_thread_repeats_a_request_whose_answer_is_lost(broker, proxy, call):
    proxy.once = lambda client, _: client.close()
    assert call(proxy) == sorted(bodies(broker))
    assert proxy.connections == 3


@contextlib.contextmanager
def signal_instead_of_answer(proxy, handler):
    handled, returned = threading.Event(), threading.Event()

    def handle(*_):
        if not handled.is_set():
            handled.set()
            try:
                handler()
            finally:
                returned.set()

    def interrupt(client, _):
        while not handled.is_set():  # a signal just before poll does not interrupt it
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            handled.wait(0.05)
        returned.wait(PATIENCE)
        client.close()

    proxy.once, before = interrupt, signal.signal(signal.SIGUSR1, handle)
    try:
        yield
    finally:
        signal.signal(signal.SIGUSR1, before)


@both_calls
@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError])
def test_the_exception_of_a_signal_handler_reaches_the_borrower(broker, proxy, call, kind):
    def interrupt():
        raise kind("from the handler")

    with signal_instead_of_answer(proxy, interrupt), pytest.raises(kind, match="from the handler"):
        call(proxy)
    assert proxy.sender.status(proxy.sender.send("t", "third")).state == "ready"
    assert sorted(bodies(broker)) == ["first", *["second"] * (call is send), "third"]


def test_a_signal_handler_can_use_the_sender_of_a_borrower(broker, proxy, monkeypatch):
    monkeypatch.setattr(lender, "_RETURN_SECONDS", 0)
    with signal_instead_of_answer(proxy, lambda: proxy.sender.status(proxy.sender.send("t", "third"))):
        expected = send(proxy)
    assert sorted(bodies(broker)) == [*expected, "third"]


def test_close_waits_for_a_borrowed_send(proxy, monkeypatch):
    def answer_after_close(client, answer):
        arrived.set()
        wait_for(lambda: waited_for, "close to wait")
        client.sendall(answer)

    arrived, waited_for, send_queue = threading.Event(), [], proxy.sender._send_queue()
    wait, proxy.once = send_queue._wait, answer_after_close
    monkeypatch.setattr(send_queue, "_wait", lambda call: (waited_for.append(call), wait(call)))
    with ThreadPoolExecutor() as pool:
        sending = pool.submit(proxy.sender.send, "t", "second")
        assert arrived.wait(PATIENCE)
        proxy.sender.close()
        assert waited_for[0].results == [sending.result()]


@pytest.mark.parametrize("borrows", [True, False])
def test_nothing_is_in_doubt_if_the_idle_connection_was_closed(broker, sender, monkeypatch, borrows):
    sent = until_lendable(sender)
    broker.kill()
    sender._timeout = sender._send_queue()._timeout = 0.2
    if not borrows:
        monkeypatch.setattr(lender.Lender, "borrow", lambda *_: None)
    for call in (lambda: sender.send("t", "x"), lambda: sender.cancel(sent)):
        with pytest.raises(leasemq.Unavailable):
            call()


def test_a_borrowed_send_without_an_answer_is_in_doubt(broker, proxy):
    def die(client, _):
        broker.kill()
        client.close()

    proxy.once, proxy.sender._send_queue()._timeout = die, 0.5
    with pytest.raises(leasemq.OutcomeUnknown):
        send(proxy)


@pytest.mark.parametrize("borrows", [True, False])
def test_an_interrupt_at_any_function_leaves_the_sender_usable(broker, sender, monkeypatch, borrows):
    """Signal handlers run when a Python function starts and when a C function returns."""

    def interrupt(frame, event, _):
        nonlocal countdown
        if event in ("call", "c_return") and (countdown := countdown - 1) == 0:
            raise KeyboardInterrupt

    first = until_lendable(sender)
    monkeypatch.setattr(lender, "_RETURN_SECONDS", 0)
    if not borrows:
        monkeypatch.setattr(lender.Lender, "borrow", lambda *_: None)
    encoded, request = [wire.encode_message(leasemq.Message("x"))], jobwire.wait_request
    job, sent = tracking.job_ref(first, "", "", ""), []
    for step in itertools.count(1):
        countdown = step
        with contextlib.suppress(KeyboardInterrupt):
            sys.setprofile(interrupt)
            try:
                with sender._using(sender._send_queue()) as send_queue:
                    send_queue.send("t", encoded)
                with sender._using(sender._request_queue()) as request_queue:
                    request_queue.call(Request(wire.WAIT, request(job, 0, False, 0, 0), math.inf))
            finally:
                sys.setprofile(None)
        other = threading.Thread(target=lambda: sent.append(sender.status(sender.send("u", "y"))), daemon=True)
        other.start()
        other.join(PATIENCE)
        assert len(sent) == step
        if countdown > 0:
            break
    assert len(bodies(broker, "u")) == step
