"""TaskMessage knows its task, and can still be used wherever a Message could."""

import dataclasses
import pickle

import pytest

from leasemq import App, Message, TaskMessage

app = App()


@app.task(name="ship", topic="shipping")
def ship(order: int) -> str:
    return ""


PLAIN = Message(b'{"order":7}', tag="ship", order_key="a", properties={"leasemq-priority": "normal"})


def test_it_knows_its_topic_and_equals_a_plain_message():
    message = ship.options(order_key="a").message(7)
    assert isinstance(message, TaskMessage) and message.topic == "shipping"
    assert message == PLAIN and PLAIN == message  # noqa: SIM300
    assert message != ship.message(7) and message != 7


def test_replace_keeps_the_task():
    changed = dataclasses.replace(ship.message(7), order_key="a")
    assert changed == PLAIN and changed.topic == "shipping"


def test_asdict_and_pickle_leave_out_the_task():
    message = ship.options(order_key="a").message(7)
    assert Message(**dataclasses.asdict(message)) == PLAIN
    restored = pickle.loads(pickle.dumps(message))
    assert type(restored) is Message and restored == PLAIN


def test_a_pickle_keeps_replace():
    for message in Message("x", replace=True), ship.options(unique_key="k", replace=True).message(7):
        assert pickle.loads(pickle.dumps(message)) == message


def test_it_cannot_be_made_without_a_task():
    with pytest.raises(TypeError, match=r"task\.message"):
        TaskMessage(b"")
