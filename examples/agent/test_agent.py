import agent
import pytest
from agent import Approval, answer, app

from leasemq.testing import inline


@pytest.mark.parametrize(
    ("approval", "ending", "refunds"),
    [
        (Approval("ann"), "the refund is on its way", 1),
        (Approval("bob", granted=False), "bob has declined the refund", 0),
        (None, "nobody has approved the refund in time", 0),
    ],
)
def test_a_refund_needs_approval(capsys, approval, ending, refunds):
    with inline(app) as queue:
        job = answer.send("Please help with order 7")
        queue.drain()
        assert (job.status().state, job.status().progress) == ("suspended", "approval 7")
        if approval:
            job.signal("approval 7", approval)
        else:
            queue.drain(delayed=True)  # three days pass
        assert job.wait() == f"About order 7: {ending}."
    printed = capsys.readouterr().out
    assert [printed.count(text) for text in ("the model reads", "be refunded?", "refunding")] == [3, 1, refunds]


def test_the_model_learns_of_a_service_that_stays_down(monkeypatch):
    def ask_carrier(order: str) -> str:
        raise ConnectionError("refused")

    monkeypatch.setattr(agent, "ask_carrier", ask_carrier)
    with inline(app, raise_errors=False):
        reply = answer.send("Please help with order 7").wait()
    assert reply == "About order 7: order 7 is paid, carrier is unavailable."
