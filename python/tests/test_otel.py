"""The hook around sends, and the spans of leasemq.otel with the real SDK."""

import asyncio
import json
import subprocess
import urllib.request
from dataclasses import replace

import pytest
from conftest import PATIENCE, ROOT, Project, api_address, code_blocks
from opentelemetry import baggage, context, propagate, trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

import leasemq
import leasemq.otel
from leasemq.testing import Broker, inline

PARENT = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"


class Traced:
    def __init__(self, **options):
        self.exporter, self.app, provider = InMemorySpanExporter(), leasemq.App(**options), TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(self.exporter))
        self.tracer = provider.get_tracer("test")
        leasemq.otel.instrument(self.app, tracer_provider=provider)

    def spans(self, name):
        return [span for span in self.exporter.get_finished_spans() if span.name == name]


def test_a_hook_surrounds_every_kind_of_send():
    app, seen = leasemq.App(), []

    @app.around_send
    def add_tenant(sending):
        sending.messages[:] = [replace(m, properties={**(m.properties or {}), "tenant": "7"}) for m in sending.messages]
        yield
        seen.append((sending.is_batch, len(sending.sent)))

    @app.task(topic="t")
    def task(): ...

    async def send_asynchronously():
        return [await app.asend("t", 4), *await app.asend_batch("t", [5]), await task.asend()]

    with inline(app) as queue:
        sent = [app.send("t", 1), *app.send_batch("t", iter([2, 3])), task.send(), *asyncio.run(send_asynchronously())]
        assert [message.properties["tenant"] for message in queue.sent("t")] == ["7"] * 7
    assert len({job.id for job in sent}) == 7
    assert seen == [(False, 1), (True, 2), (False, 1), (False, 1), (True, 1), (False, 1)]


def test_a_hook_cannot_hide_that_a_message_was_not_sent():
    app = leasemq.App()

    @app.around_send
    def meddle(sending):
        if sending.is_batch:
            sending.messages.pop()
        try:  # noqa: SIM105
            yield
        except ValueError:
            pass

    with inline(app) as queue:
        with pytest.raises(ValueError, match="the limit is 255"):
            app.send("t", "x", key="k" * 256)
        with pytest.raises((ValueError, RuntimeError), match="not add or remove"):
            app.send_batch("t", [1, 2])
        assert queue.sent("t") == []
    with pytest.raises(TypeError, match="must be a def that yields"):
        app.around_send(lambda sending: None)


@pytest.mark.parametrize(
    ("error", "outcome", "error_type"),
    [
        (None, "acked", None),
        (leasemq.Duplicate(), "duplicate", None),
        (leasemq.Postpone(60), "postponed", None),
        (leasemq.Reject("no"), "rejected", "leasemq.Reject"),
        (KeyError("k"), "failed", "KeyError"),
        ("cancel", "returned", "cancelled"),
    ],
)
def test_the_span_of_a_job_links_to_its_send_and_has_its_outcome(error, outcome, error_type):
    traced, inside = Traced(), []

    @traced.app.handler("t", group="g", max_failures=1)
    async def handle(job):
        inside.extend([trace.get_current_span().get_span_context(), baggage.get_baggage("tenant")])
        if error == "cancel":
            await traced.app.acancel(job.id)
            job.progress()
        if error:
            raise error

    with inline(traced.app, raise_errors=False) as queue:
        token = context.attach(baggage.set_baggage("tenant", "7"))
        sent = traced.app.send("t", "x", tag="shop.charge")
        context.detach(token)
        queue.drain()
    (send,), (process,) = traced.spans("send t"), traced.spans("process t")
    assert (process.parent, [link.context.span_id for link in process.links]) == (None, [send.context.span_id])
    assert inside == [process.context, "7"]
    assert process.attributes["messaging.leasemq.task"] == send.attributes["messaging.leasemq.task"] == "shop.charge"
    assert process.attributes["messaging.message.id"] == send.attributes["messaging.message.id"] == sent.id
    assert (process.attributes["messaging.leasemq.outcome"], process.attributes.get("error.type")) == (
        outcome,
        error_type,
    )
    assert process.status.is_ok == (error_type is None)


def test_a_batch_is_one_span_and_keeps_other_contexts():
    traced = Traced()
    traced.app.batch_handler("t", group="g", size=4)(lambda jobs: [None, None, leasemq.Reject("no"), None])
    full = {str(i): "" for i in range(64)}
    properties = [None, {"traceparent": PARENT}, {"traceparent": "<script>"}, full]
    with inline(traced.app) as queue:
        traced.app.send_batch("t", [leasemq.Message("x", properties=p) for p in properties])
        assert [message.properties for message in queue.sent("t")][1:] == properties[1:]
        queue.drain()
    (send,), (process,) = traced.spans("send t"), traced.spans("process t")
    other = int(PARENT.split("-")[2], 16)
    assert [link.context.span_id for link in send.links] == [other]
    assert [link.context.span_id for link in process.links] == [send.context.span_id, other]
    assert send.attributes["messaging.batch.message_count"] == process.attributes["messaging.batch.message_count"] == 4
    assert process.attributes["error.type"] == "leasemq.Reject"


def test_a_batch_that_skips_a_cancelled_job_has_no_error():
    traced = Traced()

    @traced.app.batch_handler("t", group="g", size=2)
    def handle(jobs):
        traced.app.cancel(jobs[0].id)
        return {job: None for job in jobs if not job.cancelled}

    with inline(traced.app) as queue:
        traced.app.send_batch("t", ["cancelled", "other"])
        queue.drain()
    (process,) = traced.spans("process t")
    assert "error.type" not in process.attributes


def test_a_refused_send_has_the_status_of_the_broker(broker):
    traced = Traced(addr=broker.addr, timeout=PATIENCE)
    with traced.app:
        traced.app.send("t", "creates the topic without priorities")
        with pytest.raises(leasemq.Refused):
            traced.app.send("t", "x", priority="high")
    assert [span.attributes.get("error.type") for span in traced.spans("send t")] == [None, "INVALID"]


WORKER = """
import json
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

exporter = InMemorySpanExporter()
trace.set_tracer_provider(TracerProvider())
trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(exporter))

@app.task(name="forward")
def forward():
    app.send("go", "x", tag="forward")

@app.on_shutdown
def export():
    for span in exporter.get_finished_spans():
        note(span.to_json(indent=None))
"""


def test_one_trace_goes_from_http_through_python_to_go(tmp_path):
    peer = tmp_path / "tracepeer"
    subprocess.run(["go", "build", "-o", peer, "./internal/tracepeer"], cwd=ROOT / "client/otelleasemq", check=True)
    with Broker(flags=["--api", "127.0.0.1:0"], timeout=PATIENCE) as broker:
        traced, headers = Traced(), {"tracestate": "vendor=1"}
        with traced.tracer.start_as_current_span("request"):
            propagate.inject(headers)
            url = f"http://{api_address(broker)}/v1/topics/tasks/messages?tag=forward&create=true"
            opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            opener.open(urllib.request.Request(url, b"{}", headers), timeout=PATIENCE).close()
        project = Project(broker, tmp_path)
        project.write(code_blocks("docs/reference/tracing.md", "python")[0] + WORKER)
        python = {span["name"]: span for span in map(json.loads, project.drain())}
        output = subprocess.run([peer], env=broker.env, stdout=subprocess.PIPE, check=True, timeout=PATIENCE).stdout
    go = {span["Name"]: span for span in json.loads(output)}

    (request,) = traced.spans("request")
    trace_id, parent = f"{request.context.trace_id:032x}", f"{request.context.span_id:016x}"
    for span in (python["process tasks"], python["send go"]):
        assert (span["context"]["trace_id"], span["parent_id"]) == ("0x" + trace_id, "0x" + parent)
        parent = span["context"]["span_id"][2:]
    assert (go["process go"]["SpanContext"]["TraceID"], go["process go"]["Parent"]["SpanID"]) == (trace_id, parent)
    assert go["process go"]["SpanContext"]["TraceState"] == "vendor=1"

    differing = ("messaging.destination.", "messaging.consumer.group.name", "messaging.message.id")
    for ours, theirs in ((python["process tasks"], go["process go"]), (python["send go"], go["send end"])):
        wanted = {attribute["Key"]: attribute["Value"]["Value"] for attribute in theirs["Attributes"]}
        assert {key: type(value) for key, value in ours["attributes"].items()} == {
            k: type(v) for k, v in wanted.items()
        }
        assert all(ours["attributes"][key] == value for key, value in wanted.items() if not key.startswith(differing))
        assert ours["kind"] == {4: "SpanKind.PRODUCER", 5: "SpanKind.CONSUMER"}[theirs["SpanKind"]]


def test_one_trace_covers_a_job_with_steps_and_its_children_without_errors():
    traced = Traced()

    @traced.app.task
    def child() -> None: ...

    @traced.app.task(steps=True)
    def parent() -> None:
        leasemq.step.gather("children", {n: child.message() for n in range(2)})

    with inline(traced.app):
        parent.send().wait()
    spans = traced.exporter.get_finished_spans()
    assert {(span.context.trace_id, span.status.is_ok) for span in spans} == {(spans[0].context.trace_id, True)}
    first_run, *children, _ = runs = traced.spans("process tasks")
    assert [span.attributes["messaging.leasemq.outcome"] for span in runs] == ["suspended", "acked", "acked", "acked"]
    _, of_children = traced.spans("send tasks")  # the resumption sends nothing
    assert of_children.parent.span_id == first_run.context.span_id
    assert {span.parent.span_id for span in children} == {of_children.context.span_id}
