"""The OpenAI SDK in steps: the recipe of docs/reference/step-recipes.md, and shorter forms."""

import sys
import types

import openai_server
import pytest
from conftest import code_blocks

import leasemq
from leasemq import step
from leasemq.testing import inline

openai = pytest.importorskip("openai", reason="python/requirements-dev.txt has the OpenAI SDK")

REQUEST = {"model": "m", "messages": [{"role": "user", "content": "?"}]}
ANSWER = "It is Paris."


@pytest.fixture
def server(monkeypatch):
    with openai_server.serve() as server:
        monkeypatch.setenv("OPENAI_BASE_URL", server.url)
        monkeypatch.setenv("OPENAI_API_KEY", "unused")
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        yield server


@pytest.fixture
def recipe(server, monkeypatch):
    head, *blocks = code_blocks("docs/reference/step-recipes.md", "python")
    monkeypatch.setitem(sys.modules, "recipe", module := types.ModuleType("recipe"))
    exec("\n".join([head, *(block for block in blocks if "client()" in block)]), vars(module))
    with module.client(), inline(module.app):
        yield module


@pytest.mark.parametrize("name", ["ask", "ask_live"])
def test_a_failed_call_and_a_broken_stream_use_the_tries_of_the_step(server, recipe, name):
    server.failures = 3
    assert getattr(recipe, name).send("m", "?").wait() == ANSWER
    assert server.calls == 4


def test_a_bad_request_is_not_repeated(server, recipe):
    server.failures, server.status = 1, 400
    with pytest.raises(leasemq.NotDone, match="400"):
        recipe.ask.send("m", "?").wait()
    assert server.calls == 1


def test_a_lambda_can_return_an_answer_or_its_stream(server, recipe):
    create = recipe.client().chat.completions.create

    @recipe.app.task(steps=True)
    def short() -> list[str]:
        answer = step.run("whole", lambda: create(**REQUEST))
        chunks = step.run("stream", lambda: create(**REQUEST, stream=True))
        step.sleep("replay", 0)
        streamed = "".join(choice.delta.content or "" for chunk in chunks for choice in chunk.choices)
        return [answer.choices[0].message.content, streamed]

    assert short.send().wait() == [ANSWER, ANSWER]
    assert server.calls == 2


@pytest.mark.parametrize("method", ["create", "parse", "stream"])
def test_a_method_of_the_sdk_is_refused_before_its_call(server, recipe, method):
    @recipe.app.task(steps=True)
    def direct() -> None:
        step.run("answer", getattr(recipe.client().chat.completions, method), **REQUEST)

    with pytest.raises(leasemq.Error, match="call the function from a def"):
        direct.send().wait()
    assert server.calls == 0
