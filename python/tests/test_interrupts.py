"""Signal handlers and finalizers that run, or raise, while a lock of the package is held."""

import asyncio
import subprocess
import sys
import threading

import pytest
from conftest import PATIENCE, wait_for
from test_sender import bodies

import leasemq
from leasemq._sender.requestqueue import RequestQueue
from leasemq._sender.sendqueue import SendQueue

both_carriers = pytest.mark.parametrize("carrier", [leasemq.Sender._send_queue, leasemq.Sender._request_queue])


def send_and_look(sender, body):
    assert sender.status(sender.send("t", body)).state == "ready"


def asend_and_look(sender, body):
    async def run():
        assert (await sender.astatus(await sender.asend("t", body))).state == "ready"

    asyncio.run(run())


both_forms = pytest.mark.parametrize("use", [send_and_look, asend_and_look])


@both_carriers
@both_forms
def test_a_signal_handler_can_use_the_sender_while_its_lock_is_held(broker, sender, carrier, use):
    use(sender, "before")
    threads = set(threading.enumerate())
    with carrier(sender)._lock:
        use(sender, "handler")
    assert set(threading.enumerate()) <= threads
    use(sender, "after")
    assert sorted(bodies(broker)) == ["after", "before", "handler"]


@both_carriers
def test_a_signal_handler_can_close_the_sender_while_its_lock_is_held(sender, monkeypatch, carrier):
    send_and_look(sender, "before")
    closed, join, joined = carrier(sender), threading.Thread.join, []
    monkeypatch.setattr(threading.Thread, "join", lambda thread, _: (joined.append(thread), join(thread, 0)))
    with closed._lock:
        sender.close()
    assert len(joined) == 1  # the thread of the other connection
    wait_for(lambda: not closed._thread, "the thread to end")


@pytest.mark.parametrize(
    ("owner", "method"), [(SendQueue, "_send_next"), (leasemq._sender.requestqueue._Exchange, "advance")]
)
def test_a_finalizer_can_use_the_sender_on_the_thread_of_that_sender(broker, sender, monkeypatch, owner, method):
    def finalize_first(*arguments):
        monkeypatch.setattr(owner, method, original)
        send_and_look(sender, "finalizer")
        original(*arguments)

    original = getattr(owner, method)
    monkeypatch.setattr(owner, method, finalize_first)
    send_and_look(sender, "caller")
    assert sorted(bodies(broker)) == ["caller", "finalizer"]


@pytest.mark.parametrize("name", [leasemq._interrupts.SENDER_THREAD, leasemq._interrupts.WAITER_THREAD])
def test_a_finalizer_can_use_the_sender_on_a_thread_that_is_still_starting(broker, sender, monkeypatch, name):
    def finalize_first(thread):
        if thread.name == name:
            monkeypatch.setattr(threading.Thread, "_bootstrap_inner", original)
            send_and_look(sender, "finalizer")
        original(thread)

    original = threading.Thread._bootstrap_inner
    monkeypatch.setattr(threading.Thread, "_bootstrap_inner", finalize_first)
    caller = threading.Thread(target=send_and_look, args=(sender, "caller"), daemon=True)
    caller.start()
    caller.join(PATIENCE)
    assert not caller.is_alive()
    assert sorted(bodies(broker)) == ["caller", "finalizer"]


@pytest.mark.parametrize(("owner", "method"), [(SendQueue, "_submit"), (RequestQueue, "_submit"), (SendQueue, "close")])
@both_forms
def test_an_interrupt_does_not_leave_the_lock_of_a_sender_held(sender, monkeypatch, owner, method, use):
    def leak(self, *_, **__):  # as a with statement can under a profiler
        locks.append(self._lock)
        self._lock.acquire()
        raise TimeoutError("alarm")

    locks = []
    with monkeypatch.context() as patch, pytest.raises(TimeoutError, match="alarm"):
        patch.setattr(owner, method, leak)
        use(sender, "x")
        sender.close()
    assert not locks[0]._is_owned()


@pytest.mark.parametrize("lock", ["_write_lock", "_replies_lock"])
def test_an_interrupt_does_not_leave_a_lock_of_a_worker_held(project, sender, lock):
    project.group("--max-failures", "1")
    project.write(f"""
        import gc, threading
        @app.handler("t", group="g")
        def handle(job):
            if job.text() == "leak":
                (channel,) = (x for x in gc.get_objects() if type(x) is leasemq._worker.channel.Channel)
                channel.{lock}.acquire()
                return
            thread = threading.Thread(target=job.checkpoint, args=("x",), daemon=True)
            thread.start()
            thread.join({PATIENCE / 2})
            note(job.saved)
    """)
    sender.send_batch("t", [leasemq.Message(body, key="k") for body in ("leak", "write")])
    assert project.drain() == ["b'x'"]


def test_greenlets_share_a_connection_whose_thread_is_still_starting(broker):
    program = f"""
import gevent.monkey
gevent.monkey.patch_all()
import leasemq
from leasemq._sender.sendqueue import SendQueue
used, send = set(), SendQueue.send
SendQueue.send = lambda send_queue, *arguments: (used.add(send_queue), send(send_queue, *arguments))[1]
sender = leasemq.Sender(timeout={PATIENCE})
gevent.joinall([gevent.spawn(sender.send, "t", i) for i in range(10)], raise_error=True)
assert len(used) == 1, used
"""
    subprocess.run([sys.executable, "-c", program], env=broker.env, check=True, timeout=PATIENCE)


FREEZE_WITH_LOCK = """
sender.status(sender.send("t", "first"))
holder = threading.Thread(target=sender._send_queue()._lock.acquire)  # as the sender's thread can when it is frozen
holder.start()
holder.join()
"""


@pytest.mark.parametrize("before", ["", FREEZE_WITH_LOCK], ids=["unused", "used"])
def test_a_finalizer_can_use_and_close_the_sender_at_the_exit(broker, before):
    program = f"""
import leasemq, threading
class Owner:
    def __init__(self):
        self.sender = leasemq.Sender(timeout={PATIENCE})
    def __del__(self):
        print(self.sender.status(self.sender.send("t", "last")).state)
        self.sender.close()
        print("closed")
owner = Owner()
sender = owner.sender
{before}
"""
    command = [sys.executable, "-c", program]
    done = subprocess.run(command, env=broker.env, capture_output=True, text=True, timeout=PATIENCE)
    assert (done.returncode, done.stdout, done.stderr) == (0, "ready\nclosed\n", "")


def test_a_first_call_from_the_thread_pool_of_gevent_does_not_stall_later_ones(broker):
    program = """
import gevent.monkey
gevent.monkey.patch_all()
import leasemq
sender = leasemq.Sender(timeout=30)
use = lambda: sender.status(sender.send("t", "x"))
for _ in range(2):
    gevent.get_hub().threadpool.apply(use)
    use()
sender.close()
"""
    subprocess.run([sys.executable, "-c", program], env=broker.env, check=True, timeout=PATIENCE)
    assert len(bodies(broker)) == 4
