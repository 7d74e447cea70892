"""OpenTelemetry spans for sends and jobs, with the names and attributes of the Go package otelleasemq.

This module needs the extra [otel].
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace

from opentelemetry import context, propagate, trace
from opentelemetry.propagators.textmap import TextMapPropagator
from opentelemetry.trace import Link, Span, SpanKind, StatusCode

from . import _settings
from ._app import App
from ._errors import BatchError, OutcomeUnknown, Refused, Unavailable
from ._job import Job
from ._message import Message, Sending, Sent
from ._sender import wire
from ._sender.sender import Sender
from ._steps import PARENT
from ._version import __version__
from ._worker.call import Attempt
from ._worker.errorgroups import first_unexpected

__all__ = ["instrument"]

_SCHEMA_URL = "https://opentelemetry.io/schemas/1.44.0"
_ERROR_TYPES: dict[type, str] = {OutcomeUnknown: "outcome_unknown", Unavailable: "not_connected"}
_BAD_OUTCOMES = ("failed", "rejected", "returned")


def instrument(
    sender: Sender,
    *,
    tracer_provider: trace.TracerProvider | None = None,
    propagator: TextMapPropagator | None = None,
    sender_as_parent: bool = False,
) -> None:
    """Adds hooks that trace the sends of a Sender or an App, and the jobs of an App. Call it once per sender.

    The provider and the propagator default to the global ones, even if those are set later. The span of a job links to
    the span of its send. With ``sender_as_parent``, it is also that span's child, except in a batch handler. That
    always holds for a job with steps and for its children, so that they share one trace.
    """
    hooks = _Hooks(
        sender, trace.get_tracer("leasemq", __version__, tracer_provider, _SCHEMA_URL), propagator, sender_as_parent
    )
    sender.around_send(hooks.send)
    if isinstance(sender, App):
        sender.around_job(hooks.process)


class _Hooks:
    def __init__(
        self, sender: Sender, tracer: trace.Tracer, propagator: TextMapPropagator | None, sender_as_parent: bool
    ) -> None:
        self._sender, self._tracer, self._sender_as_parent = sender, tracer, sender_as_parent
        self._own_propagator = propagator

    @property
    def _propagator(self) -> TextMapPropagator:
        return self._own_propagator or propagate.get_global_textmap()

    def send(self, sending: Sending) -> Iterator[None]:
        messages = sending.messages
        links = [Link(span) for message in messages if (span := self._sender_of(message.properties)).is_valid]
        kind = SpanKind.CLIENT if links and len(links) == len(messages) else SpanKind.PRODUCER
        attributes = self._common_attributes("send", sending.topic) | _task_attribute(messages)
        if sending.is_batch:
            attributes["messaging.batch.message_count"] = len(messages)
        span_of_send = self._tracer.start_span(f"send {sending.topic}", kind=kind, attributes=attributes, links=links)
        with trace.use_span(span_of_send, end_on_exit=True, record_exception=False, set_status_on_exception=False):
            carried: dict[str, str] = {}
            self._propagator.inject(carried)
            messages[:] = [self._with_context(message, carried) for message in messages]
            try:
                yield
            except BaseException as error:
                _record(span_of_send, error, _error_type(error))
                raise
            if not sending.is_batch and sending.sent[0].id:  # a row of the outbox has no id
                span_of_send.set_attributes(_message_attributes(sending.sent[0].id, sending.sent[0].queue))

    def process(self, argument: Job | list[Job]) -> Iterator[None]:
        jobs = argument if isinstance(argument, list) else [argument]
        attempts = [job._link for job in jobs if isinstance(job._link, Attempt)]
        attributes = self._common_attributes("process", jobs[0].topic) | _task_attribute(jobs)
        attributes["messaging.consumer.group.name"] = jobs[0].group
        links, parent = [], context.get_current()
        for job in jobs:
            if (sender := self._sender_of(job.properties)).is_valid:
                of_link = {"messaging.message.id": job.id, "messaging.leasemq.attempt": job.attempt}
                links.append(Link(sender, of_link if jobs is argument else None))  # type: ignore[arg-type]
        if isinstance(argument, Job):
            attributes |= _message_attributes(argument.id, attempts[0].queue)
            attributes |= {
                "messaging.leasemq.attempt": argument.attempt,
                "messaging.leasemq.failures": argument.failures,
            }
            parent = self._propagator.extract(argument.properties, parent)  # with the sender's baggage
            if not (self._sender_as_parent or attempts[0].steps or PARENT in argument.properties):
                parent = trace.set_span_in_context(trace.get_current_span(), parent)
        else:
            attributes["messaging.batch.message_count"] = len(jobs)
        span = self._tracer.start_span(f"process {jobs[0].topic}", parent, SpanKind.CONSUMER, attributes, links)
        token, raised = context.attach(trace.set_span_in_context(span, parent)), None
        try:
            yield
        except BaseException as error:
            raised = error
            raise
        finally:
            context.detach(token)
            _record_outcomes(span, attempts, raised, is_batch=jobs is argument)
            span.end()

    def _common_attributes(self, operation: str, topic: str) -> dict[str, str | int]:
        attributes: dict[str, str | int] = {
            "messaging.system": "leasemq",
            "messaging.operation.type": operation,
            "messaging.operation.name": operation,
            "messaging.destination.name": topic,
        }
        address = self._sender._address()
        with suppress(ValueError):  # the send reports a bad address
            first, *others = _settings.parse_addresses(address)
            attributes |= (
                {"server.address": address} if others else {"server.address": first[0], "server.port": first[1]}
            )
        return attributes

    def _sender_of(self, properties: Mapping[str, str] | None) -> trace.SpanContext:
        if not properties:
            return trace.INVALID_SPAN_CONTEXT
        return trace.get_current_span(self._propagator.extract(properties, context.Context())).get_span_context()

    def _with_context(self, message: Message, carried: dict[str, str]) -> Message:
        """Returns the message unchanged if it already has a trace context, or has no room for one."""
        own = message.properties or {}
        if not carried or any(name in own for name in self._propagator.fields - {"baggage"}):
            return message
        traced = replace(message, properties={**carried, **own})
        try:
            wire._encode_properties(traced)
        except ValueError:
            return message
        return traced


def _task_attribute(messages: Iterable[Message | Job]) -> dict[str, str | int]:
    """Names the task, if all messages have the same tag."""
    tags = {message.tag for message in messages}
    tag = tags.pop() if len(tags) == 1 else ""
    return {"messaging.leasemq.task": tag.encode(errors="replace").decode()} if tag else {}


def _message_attributes(id: str, queue: int | None) -> dict[str, str | int]:
    partition = {} if queue is None else {"messaging.destination.partition.id": str(queue)}
    return {"messaging.message.id": id, **partition}


def _record_outcomes(span: Span, attempts: list[Attempt], raised: BaseException | None, is_batch: bool) -> None:
    """Gives the span the error of the first job that has failed, was rejected or was returned."""
    for attempt in attempts:
        if attempt.is_withdrawn and not attempt.cause:  # its batch has continued
            continue
        error = raised or attempt.returned_error
        outcome = attempt.outcome_name(error)
        if not is_batch:
            span.set_attribute("messaging.leasemq.outcome", outcome)
        if outcome in _BAD_OUTCOMES:
            _record(span, error, attempt.cause if error is None or attempt.is_stopped_by(error) else _error_type(error))
            return


def _record(span: Span, error: BaseException | None, error_type: str) -> None:
    span.set_attribute("error.type", error_type)
    span.set_status(StatusCode.ERROR, error_type)
    if error is not None:
        with suppress(Exception):  # a broken __str__ must not replace the handler's exception
            span.record_exception(error)
            span.set_status(StatusCode.ERROR, str(error) or error_type)


def _error_type(error: BaseException) -> str:
    error = first_unexpected(error)
    if isinstance(error, BatchError):
        error = next(result for result in error.results if not isinstance(result, Sent))
    if isinstance(error, Refused):
        return error.status
    kind = type(error)
    module = "leasemq" if kind.__module__ == "leasemq._errors" else kind.__module__
    return _ERROR_TYPES.get(kind) or f"{module}.{kind.__qualname__}".removeprefix("builtins.")
