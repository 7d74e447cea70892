"""The right to cancel suffices for the package and for the command."""

import subprocess

import pytest

import leasemq


def test_right_to_cancel_suffices(broker):
    def run(user, *arguments):
        env = broker.env | {"LEASEMQ_USER": user, "LEASEMQ_PASSWORD": "secret"}
        return subprocess.run([env["LEASEMQ_BINARY"], *arguments], input=b"secret", env=env, check=False).returncode

    broker.run("topic", "create", "t")
    broker.run("group", "create", "g", "--topic", "t")
    broker.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
    for user, right in [("shop", "send,cancel topic:t"), ("web", "send topic:t")]:
        assert run("ada", "user", "add", user, "--allow", right, "--password-file", "-") == 0
    with (
        leasemq.App(broker.addr, user="shop", password="secret") as shop,
        leasemq.Sender(broker.addr, user="web", password="secret") as web,
    ):
        with pytest.raises(leasemq.Refused, match="NOT_ALLOWED"):
            web.cancel(web.send("t", "x"))
        assert shop.cancel(shop.send("t", "x"))
        assert shop.cancel(shop.send("t", "x", delay=3600))
        task = shop.remote_task("task", topic="t")(lambda: None)
        assert task.job(task.send().id).cancel()
        assert task.job(task.options(delay=3600).send().id).cancel()
        job = shop.send("t", "x").id
    assert [run(user, "message", "cancel", job) for user in ("web", "shop")] == [1, 0]
