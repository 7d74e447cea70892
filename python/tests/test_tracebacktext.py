"""The tracebacks of failed attempts, whose stacks are formatted only once."""

import gc
import io
import logging
import traceback
import weakref

import pytest

import leasemq
from leasemq._worker import tracebacktext
from leasemq.testing import inline


def caught(function, *arguments):
    try:
        function(*arguments)
    except BaseException as error:
        return error


def divide(a, b):
    return 1 / a + 1 / b  # two places in one line


def chain(text, cause):
    try:
        divide(0, 1)
    except ZeroDivisionError as error:
        wrapper = ValueError(text)
        wrapper.add_note(f"a note about {text}")
        if cause == "context":
            raise wrapper  # noqa: B904
        raise wrapper from (error if cause == "cause" else None)


def group():
    raise ExceptionGroup("several", [caught(chain, "first", "cause"), ExceptionGroup("inner", [caught(divide, 1, 0)])])


def cycle():
    first, second = caught(divide, 0, 1), caught(divide, 1, 0)
    first.__cause__, second.__cause__ = second, first
    raise first


def recurse():
    recurse()


def test_the_text_is_that_of_the_standard_library():
    for text in ("one", "two"):
        errors = [caught(divide, 0, 1), caught(divide, 1, 0), caught(group), caught(cycle), caught(recurse)]
        errors += [caught(chain, text, cause) for cause in ("cause", "context", "neither")]
        errors += [caught(compile, f"{text} (", "file", "exec"), caught(lambda: logging.getLoger), KeyError(text)]
        for error in errors:
            assert tracebacktext.format_from(error, error.__traceback__) + "\n" == "".join(
                traceback.format_exception(error)
            )


def test_the_kept_stacks_are_limited_and_keep_no_variables():
    class Payload:
        pass

    payload = Payload()
    reference, error = weakref.ref(payload), caught(divide, payload, 1)
    tracebacktext.format_from(error, error.__traceback__)
    del payload, error
    gc.collect()
    assert reference() is None
    for i in range(tracebacktext._MAX_STACKS + 1):
        error = caught(exec, compile("1 / 0", f"file{i}", "exec"))
        tracebacktext.format_from(error, error.__traceback__)
    assert len(tracebacktext._stacks) <= tracebacktext._MAX_STACKS


def only_handler(monkeypatch):
    """Is no fixture, because pytest adds its own handlers after those have run."""
    handler, log = logging.StreamHandler(io.StringIO()), logging.getLogger("leasemq")
    monkeypatch.setattr(log, "handlers", [handler])
    monkeypatch.setattr(log, "propagate", False)
    return handler


def fail_once_each(*bodies):
    app = leasemq.App()

    @app.handler("t", group="g")
    def handle(job):
        if job.attempt == 1:
            raise ValueError(job.text())

    with inline(app, raise_errors=False) as queue:
        for body in bodies:
            app.send("t", body)
        queue.drain()


def test_repeated_failures_are_all_logged_but_their_stack_is_formatted_once(monkeypatch):
    handler = only_handler(monkeypatch)
    formatted, format_frame = [], traceback.StackSummary.format_frame_summary

    def count(stack, frame, **options):
        formatted.append(frame.name)
        return format_frame(stack, frame, **options)

    monkeypatch.setattr(traceback.StackSummary, "format_frame_summary", count)
    tracebacktext._stacks.clear()
    fail_once_each("first", "second", "third")
    log = handler.stream.getvalue()
    assert log.count("in handle\n") == 3 and all(f"ValueError: {body}\n" in log for body in ("first", "third"))
    assert formatted.count("handle") == 1


class Redacting(logging.Formatter):
    def formatException(self, info):
        return super().formatException(info).replace("secret", "***")


def omit_traceback(record):
    record.exc_info = None
    return True


@pytest.mark.parametrize("configure", [lambda h: h.setFormatter(Redacting()), lambda h: h.addFilter(omit_traceback)])
def test_an_applications_formatters_and_filters_decide_about_the_traceback(monkeypatch, configure):
    handler = only_handler(monkeypatch)
    configure(handler)
    fail_once_each("secret")
    assert "failed" in handler.stream.getvalue() and "secret" not in handler.stream.getvalue()
