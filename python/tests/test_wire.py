"""Checks the sender's bytes against the protocol's golden vectors."""

import re
import struct
from datetime import datetime, timedelta, timezone

import pytest
from conftest import ROOT

from leasemq import Message, Refused, Sent
from leasemq._sender import history, jobwire, requestqueue, wire
from leasemq._sender.identity import Home
from leasemq._sender.scram import Scram
from leasemq._sender.wire import ProtocolError, Status


def vector(name):
    text = (ROOT / "protocol/testdata/vectors.txt").read_text()
    block = text.partition(f"name {name}\n")[2].partition("\nend")[0]
    return bytes.fromhex("".join(re.findall(r"^hex +(\w+)", block, re.MULTILINE)))


def answer(name):
    header, body = wire.parse_header(vector(name)[:24]), vector(name)[24:]
    assert header.body_bytes == len(body)
    return header, body


def send_frame(messages, flags=0):
    return wire.frame(wire.SEND, flags, 7, wire.send_request("orders", messages))


def unnumbered(message):
    encoded = wire.encode_message(message)
    return encoded.head + encoded.rest


def test_send_with_fields_and_properties():
    first = Message("hello", tag="paid", key="order-17", properties={"trace": "abc"})
    frame = send_frame([unnumbered(first), unnumbered(Message(b"", properties={"p": ""}))], wire.FLAG_CREATE)
    # The vector sets the request's producer id and sequence, which a client must leave zero.
    assert frame == vector("SEND request").replace(struct.pack("<QQ", 77, 1001), bytes(16))


@pytest.mark.parametrize("delay", [60, 59.9991, timedelta(minutes=1)])
def test_send_with_a_delay(delay):
    frame = send_frame([unnumbered(Message("in a minute", delay=delay))])
    assert frame == vector("SEND request with a delayed message")


def test_send_for_a_calendar_time():
    at = datetime.fromtimestamp(1700000600, timezone(timedelta(hours=5)))
    frame = send_frame([unnumbered(Message("at a time", delay=at))])
    assert frame == vector("SEND request with a message for a calendar time")


def test_send_that_replaces():
    frame = send_frame([unnumbered(Message("last edit", unique_key="mail-7", delay="10m", replace=True))])
    assert frame == vector("SEND request with REPLACE")


def test_send_with_numbers():
    encoded = [wire.encode_message(Message(body)) for body in "ab"]
    messages = [message.numbered(1230066625199609624, i) for i, message in enumerate(encoded, 1)]
    assert send_frame(messages) == vector("SEND request with numbered messages")
    assert encoded[0].entry_bytes() == 4 + len(messages[0])


def test_send_with_everything():
    body = bytes.fromhex("781468656c6c6f201106150062")
    keys = {"key": "k", "order_key": "order-17", "unique_key": "17/paid"}
    message = Message(body, tag="paid", properties={"trace": "abc"}, delay=1, **keys)
    encoded = bytearray(wire.encode_message(message).numbered(7, 8))
    encoded[0], encoded[12] = 2, 120  # the vector's body is compressed, and this sender does not compress
    assert send_frame([bytes(encoded)]) == vector("SEND request with a message that has everything")


def test_send_answers():
    sent, refused = wire.parse_send(answer("SEND answer")[1], 2)
    assert (sent, refused.status) == (Sent("6553f100-0000000000001000", 5, 41), Status.TOO_LARGE)
    (refused,) = wire.parse_send(answer("SEND answer with REFUSAL")[1], 1)
    assert str(refused.refused()) == "LIMIT_EXCEEDED: the topic is full"
    (delayed,) = wire.parse_send(answer("SEND answer with a delayed message")[1], 1)
    assert delayed == Sent("43424140-4f4e4d4c4b4a4948", 5, 0)
    assert [r.duplicate for r in wire.parse_send(answer("SEND answer with DUPLICATES")[1], 2)] == [False, True]


def test_hello():
    # The vector sets the field auth, which a client must leave empty.
    expected = vector("HELLO request")[24:].replace(b"\2\0\xde\xad", b"\0\0")
    assert wire.hello_request(72623859790382856, "shop/1.4") == b"\1\3" + expected[2:]  # the vector offers version 2
    assert wire.parse_hello(answer("HELLO answer")[1]) == (16, 8388608, 4194304, 4194304)
    assert wire.parse_hello_epoch(answer("HELLO answer")[1]) == 1700000000


def test_login():
    request = wire.login_request("SCRAM-SHA-256", Scram("shop", "x", b"5UyVU7").first_message())
    assert wire.frame(wire.LOGIN, 0, 7, request) == vector("LOGIN request")
    assert wire.parse_login(answer("LOGIN answer")[1]) == (True, b"v=AQID")


def test_goodbye():
    header, body = answer("GOODBYE push")
    assert (header.opcode, header.flags) == (wire.GOODBYE, wire.FLAG_PUSH)
    assert str(wire.parse_error(header.status, body)) == "BAD_FRAME: the frame begins with 47 45, not with 'L' 'Q'"


def test_constants_are_those_of_the_specification():
    page = (ROOT / "docs/reference/protocol.md").read_text()
    for status in Status:
        assert f"| {status.value} | {status.name} |" in page
    for feature in ("REFUSAL", "LOGIN", "CLUSTER", "RELAYED", "DUPLICATES", "ENDINGS", "PRIORITIES", "ANSWERED"):
        assert f"| {getattr(wire, 'FEATURE_' + feature)} | {feature} |" in page


def test_truncated_answers_are_protocol_errors():
    body = answer("SEND answer")[1]
    for length in range(len(body)):
        with pytest.raises(ProtocolError):
            wire.parse_send(body[:length], 2)
    with pytest.raises(ProtocolError):
        wire.parse_header(vector("SEND answer")[:16] + b"\xff" * 8)


def test_scram_example_of_rfc_7677():
    nonce = b"rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0"
    scram = Scram("user", "pencil", nonce[:20])
    challenge = b"r=%b,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096" % nonce
    assert scram.final_message(challenge) == b"c=biws,r=%b,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=" % nonce
    scram.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    with pytest.raises(ProtocolError, match="cannot prove"):
        scram.verify(b"v=7rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=")
    for bad in (challenge.replace(b"4096", b"1"), challenge + b"0000", challenge.replace(b"rOpr", b"xOpr"), b""):
        with pytest.raises(ProtocolError):
            scram.final_message(bad)


def test_signal():
    id = bytes.fromhex("05000000000000004000000000000000")
    body = jobwire.signal_request(jobwire.JobRef(id, topic="tasks"), "", "approved", b"true")
    assert wire.frame(wire.SIGNAL, 0, 7, body) == vector("SIGNAL request")
    assert jobwire.parse_signal(answer("SIGNAL answer")[1]) == (jobwire.SIGNAL_STORED, id)


def test_a_search_that_the_broker_gives_up_leaves_the_task_unchecked():
    def refuse_search(detail):
        steps = history._message_has_tag(jobwire.JobRef(b"1" * 16, topic="t"), "charge", 0, False, None)
        exchange = requestqueue._Exchange({}, 1, Home())
        exchange._in_flight[7] = next(steps)
        body = struct.pack("<BQH", 0, detail, 0)
        header = wire.Header(wire.FIND_MESSAGE, 0, Status.LIMIT_EXCEEDED, 7, len(body))
        steps.throw(exchange._accept(header, body).answer)

    with pytest.raises(StopIteration) as returned:
        refuse_search(detail=0)
    assert returned.value.value is None
    with pytest.raises(Refused, match="LIMIT_EXCEEDED"):  # too many lookups
        refuse_search(detail=4)
