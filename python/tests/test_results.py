"""Results and output, from the handler to the caller."""

import asyncio
import contextlib
import json
import signal

import pytest
from conftest import PATIENCE, Project, both_kinds, leader_of, long, three_nodes, wait_for

import leasemq

LIMIT = 256 << 10


def shown(chunks):
    """Returns the text that a caller shows after these chunks, and the number of restarts."""
    text, restarts = "", 0
    for chunk in chunks:
        text, restarts = (chunk.text, restarts + 1) if chunk.restarted else (text + chunk.text, restarts)
    return text, restarts


def read_until(chunks, end):
    seen = []
    while not shown(seen)[0].endswith(end):
        seen.append(next(chunks))
    return seen


@both_kinds
def test_results_are_encoded_like_bodies(project, sender, kind, wait):
    project.group()
    project.write(f"""
        @app.handler("t", group="g", result=True)
        {kind} handle(job):
            if job.text() == "duplicate":
                raise leasemq.Duplicate(result=[1])
            return eval(job.text())
    """)
    sent = sender.send_batch("t", ["{'a': 'é'}", "'é'", "b'\\xff'", "b''", "None", f"bytes({LIMIT})", "duplicate"])
    project.start()
    results = [sender.wait(job, timeout=PATIENCE) for job in sent]
    assert [r.data for r in results] == [
        '{"a":"é"}'.encode(),
        "é".encode(),
        b"\xff",
        b"",
        b"null",
        bytes(LIMIT),
        b"[1]",
    ]
    assert (results[0].id, results[0].json(), results[1].text()) == (sent[0].id, {"a": "é"}, "é")
    with pytest.raises(ValueError, match=f"result of the job {sent[1].id} is not JSON"):
        results[1].json()


def test_a_bad_result_is_discarded_and_the_job_is_done(project, sender):
    project.group()
    project.write("""
        @app.handler("t", group="g", result=True)
        def handle(job):
            note(job.attempt)
            return eval(job.text())
    """)
    cases = {
        f"bytes({LIMIT + 1})": f"has {LIMIT + 1} bytes; the limit is {LIMIT}",
        "{1, 2}": "set is not JSON serializable",
        "float('nan')": "cannot be encoded as JSON",
        "'\\ud800'": "surrogates not allowed",
    }
    sent = sender.send_batch("t", list(cases))
    assert project.drain() == ["1"] * len(cases)
    for job, says in zip(sent, cases.values(), strict=True):
        with pytest.raises(leasemq.NoResult, match=f"is done, but its result was discarded: .*{says}"):
            sender.wait(job)
        assert sender.status(job).state == "done"


def test_a_return_value_is_ignored_by_default(project, sender):
    project.write("app.handler('t', group='g')(lambda job: 'answer')")
    sent = sender.send("t", "x")
    project.drain()
    assert sender.wait(sent).data is None
    with pytest.raises(leasemq.NoResult, match="result=True"):
        sender.wait(sent).text()


def test_a_batch_has_a_result_for_each_job(project, sender):
    project.group()
    project.write("""
        @app.batch_handler("t", group="g", size=3, wait=1, result=True)
        def handle(jobs):
            return {job: job.json() * 2 or leasemq.Reject("zero") for job in jobs}
    """)
    one, zero, two = sender.send_batch("t", [1, 0, 2])
    project.drain()
    assert (sender.wait(one).json(), sender.wait(two).json()) == (2, 4)
    with pytest.raises(leasemq.NotDone, match="is dead: zero"):
        sender.wait(zero)


STREAM = """
    @app.handler("t", group="g", result=True)
    def handle(job):
        job.emit(f"attempt {job.attempt}: ".encode() + "é".encode()[:1])
        while not os.path.exists("continue"):
            time.sleep(0.01)
        job.emit("é".encode()[1:])
        job.emit(" end")
        return job.attempt
"""


def test_a_reader_gets_every_byte_once_through_a_restart_of_the_broker(project, broker, sender):
    project.group()
    project.write(STREAM)
    sent = sender.send("t", "x")
    project.start()
    chunks = sender.follow(sent, timeout=PATIENCE)
    seen = read_until(chunks, "attempt 1: ")
    broker.restart()
    late = sender.follow(sent, timeout=PATIENCE)
    seen_late = read_until(late, "attempt 1: ")
    (project.directory / "continue").touch()
    assert shown([*seen, *chunks]) == shown([*seen_late, *late]) == ("attempt 1: é end", 0)

    async def follow():
        return [chunk async for chunk in sender.afollow(sent)]

    assert shown(asyncio.run(follow())) == ("attempt 1: é end", 0)
    broker.restart()
    with pytest.raises(leasemq.OutputLost):
        list(sender.follow(sent))
    assert sender.wait(sent).json() == 1


@long
@pytest.mark.parametrize("failure", [signal.SIGKILL, signal.SIGSTOP, signal.SIGTERM])
def test_a_reader_gets_every_byte_once_through_a_fail_over(tmp_path, failure):
    with three_nodes(tmp_path) as nodes, contextlib.ExitStack() as stack:
        addr = ",".join(node.addr for node in nodes.values())
        sender = stack.enter_context(leasemq.Sender(addr, timeout=PATIENCE))
        sent = sender.send("t", "x")
        project = Project(nodes["a"], tmp_path)
        project.group()
        project.write(STREAM)
        stack.callback(stack.enter_context(project.start("--addr", addr)).kill)
        chunks = sender.follow(sent, timeout=PATIENCE)
        seen = read_until(chunks, "attempt 1: ")
        leader_of(nodes)._process.send_signal(failure)
        assert read_until(sender.follow(sent, timeout=PATIENCE), "attempt 1: ")
        (tmp_path / "continue").touch()
        assert shown([*seen, *chunks]) == ("attempt 1: é end", 0)
        assert sender.wait(sent).json() == 1


def test_a_reader_is_told_of_a_new_attempt(project, sender):
    project.group()
    project.write(STREAM)
    sent = sender.send("t", "x")
    first = project.start()
    chunks = sender.follow(sent, timeout=PATIENCE)
    seen = read_until(chunks, "attempt 1: ")
    first.kill()
    project.start()
    seen += read_until(chunks, "attempt 2: ")
    (project.directory / "continue").touch()
    assert shown([*seen, *chunks]) == ("attempt 2: é end", 1)
    assert sender.wait(sent).json() == 2


def test_too_much_output_and_an_idle_reader_do_not_cost_the_ack(project, sender):
    project.group()
    project.write("""
        @app.handler("t", group="g", result=True)
        def handle(job):
            job.emit("start")
            while not os.path.exists("continue"):
                time.sleep(0.01)
            job.emit("x" * (3 << 20))
            job.emit("after the gap")
            return job.attempt
    """)
    sent = sender.send("t", "x")
    project.start()
    chunks = sender.follow(sent, timeout=PATIENCE)
    seen = read_until(chunks, "start")
    (project.directory / "continue").touch()
    assert sender.wait(sent, timeout=PATIENCE).json() == 1
    with pytest.raises(leasemq.OutputLost):
        for chunk in chunks:
            seen.append(chunk)
    assert shown(seen)[0].rstrip("x") == "start"


def test_cancel_stops_a_handler_that_emits(project, sender):
    project.group()
    project.write("""
        @app.handler("t", group="g")
        def handle(job):
            try:
                while True:
                    job.progress("token 7")
                    job.emit(".")
                    time.sleep(0.01)
            except leasemq.Cancelled as cause:
                note(cause)
                raise
    """)
    sent = sender.send("t", "x")
    project.start()
    chunks = sender.follow(sent, timeout=PATIENCE)
    next(chunks)
    status = wait_for(lambda: (status := sender.status(sent)).progress and status, "the progress note")
    assert status == leasemq.JobStatus(sent.id, "t", "g", "leased", False, 1, "token 7", "")
    assert sender.cancel(sent)
    with pytest.raises(leasemq.NotDone) as error:
        list(chunks)
    assert (error.value.state, project.notes(1)) == ("cancelled", ["cancelled"])


def test_emit_in_a_unit_test():
    leasemq.Job(b"").emit("text")
    with pytest.raises(TypeError, match="output must be a str or bytes, not dict"):
        leasemq.Job(b"").emit({})
    with pytest.raises(TypeError, match="result must be True or False"):
        leasemq.App().handler("t", group="g", result="stdout")


def test_an_error_says_where_it_was_raised(project, broker, sender):
    project.group("--max-failures", "1")
    (project.directory / "shop").mkdir()
    (project.directory / "shop/orders.py").write_text(
        "import json\n"
        "def check(job):\n"
        "    order = json.loads(job.body)\n"
        "    order['email']\n"
        "    order['amount']\n"
        "    raise ValueError('long ' * 5000)\n"
    )
    project.write("from shop.orders import check\napp.handler('t', group='g')(lambda job: check(job))")
    sent = sender.send_batch("t", ["no JSON", {}, {"email": 1}, {"email": 1, "amount": 1}])
    project.drain()
    kinds = ["JSONDecodeError: Expecting value", "KeyError: 'email'", "KeyError: 'amount'", "ValueError: long long"]
    for line, (job, kind) in enumerate(zip(sent, kinds, strict=True), 3):
        with pytest.raises(leasemq.NotDone) as dead:
            sender.wait(job)
        assert dead.value.error.startswith(kind) and dead.value.error.endswith(f"[at shop/orders.py:{line}]")
        assert sender.status(job).error == dead.value.error
        details = json.dumps(json.loads(broker.run("message", "show", job.id, "-o", "json")))
        assert "Traceback (most recent call last)" in details and f"line {line}, in check" in details
        assert "call.py" not in details
