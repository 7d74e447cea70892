"""The steps of status, wait, follow, cancel and signal, which the blocking and the asynchronous methods share.

Each function is a generator without I/O. It yields a Request to get the body of the answer, a Pause to sleep, a
Visit to choose a shard, and anything else to pass it to the caller. The Error of a request is raised at its yield.
"""

from __future__ import annotations

import codecs
import math
import time
from collections.abc import Generator, Sequence
from contextlib import suppress

from .._errors import (
    Error,
    JobEnded,
    JobNotFound,
    NoResult,
    NotDone,
    OutputLost,
    Refused,
    SignalTooEarly,
    SignalTooLate,
    WaitTimeout,
)
from .._message import Duration, Sent, check_name, seconds
from .._result import Chunk, JobStatus, Result
from .._steps import check_step_name
from .._stepvalues import encode_signal
from . import history, jobwire, search, wire
from .jobwire import JobRef, WaitAnswer, format_id
from .requestqueue import Request
from .wire import Status

type Steps[T] = Generator[Request | search.Pause | search.Visit | T, bytes]

# The broker answers a wait when its timeout ends. The caller gives up on that answer this much later.
_ANSWER_GRACE_SECONDS = 1.0
# A wait that names no group stays with the first one that reads the topic. If that may be the wrong one, it is short.
_GROUP_CHECK_MS = 1000
_TRACEBACK_SECONDS = 2.0

UNCHECKED = "retention has deleted the job's message, so the job may belong to another task"

_HOLDUP_TEXTS = {
    "no_group": ", and no group reads the topic {job.topic}",
    "not_subscribed": ", and the group {job.group} does not read the topic {job.topic}",
    "paused": ", and the group {job.group} is paused",
    "no_workers": ", and the group {job.group} has no workers",
    "postponed": ", because a worker has postponed it",
    "busy": ", and all handlers of the group {job.group} are busy",
    "memory": ", and the retrying jobs of the group {job.group} fill their share of the broker's memory",
}


def job_ref(job: Sent | str | None, topic: str, unique_key: str, group: str) -> JobRef:
    """Converts the arguments that name a job. Raises ValueError or TypeError."""
    if group != "":
        check_name("group", group)
    if topic != "":
        check_name("topic", topic.removeprefix("%DLQ%") if isinstance(topic, str) else topic)
    key = wire.text_field("unique_key", unique_key, wire.MAX_FIELD_BYTES)
    if job is None and topic and key:
        return JobRef(topic=topic, unique_key=key, group=group)
    if job is None or key:
        raise TypeError("name the job either by its id or the result of send, or by topic and unique_key")
    if not isinstance(job, Sent | str):
        raise TypeError(f"job must be a message id or the result of send, not {type(job).__name__}")
    id, shard = (job.id, job.shard) if isinstance(job, Sent) else (job, "")
    message_id, token = history.split_token(id)
    if token and jobwire.is_id(message_id):  # these calls check no token, so they must not seem to
        raise ValueError("this is the id of a Django result; use leasemq.django.job(task, id), which checks its token")
    return JobRef(jobwire.parse_id(id), topic=topic, group=group, shard=shard)


def deadline(timeout: Duration | None) -> float:
    """Converts the timeout of a wait to a time of time.monotonic."""
    if timeout is None:
        return math.inf
    if not (length := seconds("timeout", timeout)) >= 0:
        raise ValueError(f"timeout must be None or at least 0, not {timeout!r}")
    return time.monotonic() + length


def seconds_until(end_by: float) -> float | None:
    """Reverses deadline."""
    return None if end_by == math.inf else max(end_by - time.monotonic(), 0)


def locate[T](job: JobRef, end_by: float, patience: float) -> Steps[T]:
    """Raises JobNotFound unless the broker has the job's message or its result."""
    yield from history.find_id(job, min(time.monotonic() + patience, end_by + _ANSWER_GRACE_SECONDS))


def identify(
    jobs: Sequence[JobRef],
    tag: str,
    end_by: float,
    patience: float,
    must_exist: bool,
    look_for: float,
    token: str | None,
) -> Steps[tuple[str, bool]]:
    """Yields the id of the first of jobs that exists within ``look_for`` seconds, and whether its task was checked.

    Raises JobNotFound, also for another task's job, and for one with another token unless that is None.
    """

    def answer_by() -> float:
        return min(time.monotonic() + patience, end_by + _ANSWER_GRACE_SECONDS)

    def find(job: JobRef) -> Generator[Request, bytes, tuple[JobRef, bytes]]:
        id = (yield from history.find_id(job, answer_by())) if job.unique_key else job.id
        return JobRef(id, topic=job.topic), job.unique_key

    job, key = yield from search.until_found(jobs, find, look_for, end_by)
    # A key is the name of its task, a colon and the caller's key. With a second colon, the name could end at either.
    key_names_task = key.count(b":") == 1 and key.startswith(f"{tag}:".encode())
    matches = key_names_task or (yield from history.has_tag(job, tag, answer_by(), must_exist, token))
    if matches is False:
        raise JobNotFound(f"there is no job {format_id(job.id)} of the task {tag}")
    yield format_id(job.id), bool(matches)


def _withhold(answer: WaitAnswer) -> WaitAnswer:
    """Removes what a handler has produced from the answer about a job whose task could not be checked."""
    if answer.state == "dead":  # its error and its traceback are such products
        raise JobNotFound(f"the job {format_id(answer.job.id)} is dead, but {UNCHECKED}")
    if answer.result_kind:
        answer = answer._replace(result_kind=jobwire.RESULT_DISCARDED, result=UNCHECKED.encode())
    return answer._replace(progress="")


def status(job: JobRef, patience: float, only_group: str = "", unchecked: bool = False) -> Steps[JobStatus]:
    body = jobwire.wait_request(job, 0, False, 0, 0)
    answer = jobwire.parse_wait((yield Request(wire.WAIT, body, time.monotonic() + patience)))
    state = answer.state
    if state is None:
        raise jobwire.not_found(job)
    _check_group(answer, only_group)
    answer = _withhold(answer) if unchecked else answer
    job, attempt = answer.job, None if answer.ended and not answer.attempt else answer.attempt
    yield JobStatus(
        format_id(job.id),
        job.topic,
        job.group,
        state,
        answer.ended,
        attempt,
        answer.progress,
        answer.error,
        answer.ended_at,
        answer.ran_seconds,
        answer.consumer,
        answer.holdup,
        answer.holdup_cause,
    )


def wait(job: JobRef, end_by: float, patience: float, only_group: str = "", unchecked: bool = False) -> Steps[Result]:
    watch = _Watch(job, end_by, patience, follow=False, only_group=only_group)
    while not (answer := watch.accept((yield watch.request()))).ended:
        watch.check_deadline(answer)
    _check_group(answer, only_group)
    answer = _withhold(answer) if unchecked else answer
    yield from _check_done(answer, end_by)
    id = format_id(answer.job.id)
    if answer.result_kind == jobwire.RESULT_DISCARDED:
        raise NoResult(f"the job {id} is done, but its result was discarded: {answer.result.decode(errors='replace')}")
    data = answer.result if answer.result_kind == jobwire.RESULT_STORED else None
    yield Result(id, data, answer.ended_at, answer.ran_seconds, answer.consumer)


def follow(job: JobRef, end_by: float, patience: float) -> Steps[Chunk]:
    watch = _Watch(job, end_by, patience, follow=True)
    decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
    while True:
        answer = watch.accept((yield watch.request()))
        if restarted := answer.token != watch.token and watch.offset > 0:
            decoder.reset()
        knew_cut = watch.knows_cut and answer.token == watch.token
        cut, watch.knows_cut = answer.output_cut and not knew_cut, answer.output_cut or knew_cut
        watch.token, watch.offset = answer.token, answer.offset + len(answer.output)
        text = decoder.decode(answer.output, answer.ended or cut)
        if answer.output or text or restarted or cut:
            yield Chunk(answer.output, text, restarted, cut)
        if answer.ended:
            break
        watch.check_deadline(answer)
    yield from _check_done(answer, end_by)
    if answer.output_incomplete:
        raise OutputLost(
            f"the job {format_id(answer.job.id)} is done, but some of its output is missing: the output exceeded a"
            " limit, the broker no longer has it, or a step was saved without it"
        )


def cancel_task(job: JobRef, patience: float) -> Steps[bool]:
    """Cancels a job in the group that has its topic's name. A delayed job is in no group yet, and is recalled."""
    try:
        yield from cancel(job._replace(group=job.topic), patience)
    except Refused as error:
        if error.status == "NOT_ALLOWED":  # the right to cancel in the topic does not allow naming a group
            yield from cancel(job, patience)
            return
        if error.status not in ("INVALID", "GROUP_NOT_FOUND"):
            raise
        place = yield from history._find(job, time.monotonic() + patience)
        if error.status == "GROUP_NOT_FOUND" and place.state == jobwire.QUEUED:
            why = f"the group {job.topic} does not read the topic {job.topic} yet, so the job was not cancelled"
            raise Refused(error.status, f"{why}; start a worker, and cancel again") from None
        yield from cancel(job, patience, needed_group=job.topic)


def cancel(job: JobRef, patience: float, needed_group: str = "") -> Steps[bool]:
    """Yields whether the job is now cancelled. With ``needed_group``, the other groups do not count for that."""
    answer_by = time.monotonic() + patience
    while True:
        answer = jobwire.parse_cancel((yield Request(wire.CANCEL, jobwire.cancel_request(job), answer_by)))
        if answer.place == jobwire.UNKNOWN:
            raise jobwire.not_found(job)
        if answer.place == jobwire.QUEUED and needed_group and not job.group:
            job = job._replace(group=needed_group)
            continue
        if answer.place != jobwire.DELAYED:
            break
        if job.group:
            raise Refused("INVALID", "the job is still delayed, so it can be cancelled only for all groups")
        job = answer.job  # a recall frees the unique key
        recalled = jobwire.parse_recall((yield Request(wire.RECALL, jobwire.recall_request(job), answer_by)))
        if recalled == Status.OK:
            yield True
            return
        if recalled not in (Status.ALREADY_DELIVERED, Status.NOT_PENDING):  # these two are races, so look again
            raise Refused(recalled.name, "the delayed job cannot be recalled")
    if answer.place == jobwire.QUEUED and not answer.cancelled:
        readers = f"the group {job.group} does not read" if job.group else "no group reads"
        raise Refused("GROUP_NOT_FOUND", f"{readers} the topic {answer.job.topic} yet, so the job was not cancelled")
    yield answer.place == jobwire.RECALLED or any(answer.cancelled)


def signal(job: JobRef, name: str, value: object, patience: float, tag: str = "", key: str = "") -> Steps[bool]:
    """Yields whether the signal is new. With a tag, the job of another task is not found."""
    check_step_name(name)
    body = jobwire.signal_request(job, tag, name, encode_signal(value))
    if encoded_key := wire.text_field("key", key, wire.MAX_FIELD_BYTES):
        body += wire.short(encoded_key)
    request = Request(wire.SIGNAL, body, time.monotonic() + patience)
    outcome, id = jobwire.parse_signal((yield request))
    what = f"the job {format_id(id)}"
    if outcome == jobwire.SIGNAL_TOO_LATE:
        raise SignalTooLate(f"{what} no longer waits for the signal {name!r}, because its timeout has passed")
    if outcome == jobwire.SIGNAL_ENDED:
        raise JobEnded(f"{what} has finished, with or without an earlier copy of the signal {name!r}")
    if outcome == jobwire.SIGNAL_LATER:
        advice = "send the signal later" + ("" if job.group else ", or name the group")
        raise SignalTooEarly(f"{what} is delayed, or its group does not read the topic yet; {advice}")
    if outcome not in (jobwire.SIGNAL_STORED, jobwire.SIGNAL_DUPLICATE):
        raise jobwire.not_found(job)
    yield outcome == jobwire.SIGNAL_STORED


class _Watch:
    """The WAIT requests of one call of wait or follow."""

    def __init__(self, job: JobRef, end_by: float, patience: float, follow: bool, only_group: str = "") -> None:
        self._job, self._end_by, self._follow, self._only_group = job, end_by, follow, only_group
        # A wrong address must not look like a slow job. Once a broker was reached, the wait outlasts any outage.
        self._send_by = time.monotonic() + patience
        self.token = self.offset = 0  # the reader's place in the output
        self.knows_cut = False  # the reader knows that the output of the attempt token is cut

    def request(self) -> Request:
        now = time.monotonic()
        left = max(self._end_by - now, 0)
        # A key is resolved at once, because the topic may forget it during the wait.
        await_ms = 0 if self._job.unique_key else math.ceil(min(left * 1000, jobwire.MAX_AWAIT_MS))
        if self._only_group and not self._job.group:
            await_ms = min(await_ms, _GROUP_CHECK_MS)
        body = jobwire.wait_request(self._job, await_ms, self._follow, self.token, self.offset)
        tail = jobwire.KNOWS_CUT if self.knows_cut else b""
        return Request(wire.WAIT, body + tail, now + left + _ANSWER_GRACE_SECONDS, self._send_by, is_wait=True)

    def accept(self, body: bytes) -> WaitAnswer:
        answer = jobwire.parse_wait(body)
        if answer.state is None:
            raise jobwire.not_found(self._job)
        self._job = answer.job if answer.job.handle else answer.job._replace(handle=self._job.handle)
        if self._only_group not in ("", self._job.group):
            self._job = self._job._replace(group="")  # the right group may still appear
        self._send_by = math.inf
        return answer

    def check_deadline(self, answer: WaitAnswer) -> None:
        if time.monotonic() >= self._end_by:
            _check_group(answer, self._only_group)
            holdup = answer.holdup if answer.job.group else "no_group"
            why = _HOLDUP_TEXTS.get(holdup, "").format(job=answer.job) + (answer.error and f": {answer.error}")
            if answer.holdup_text:
                why = f", and {answer.holdup_text}"
            raise WaitTimeout(f"the job {format_id(answer.job.id)} has not ended in time; it is {answer.state}{why}")


def _check_group(answer: WaitAnswer, only_group: str) -> None:
    """Refuses the answer for another group, as the broker refuses to choose among several."""
    if only_group and answer.job.group not in ("", only_group):
        raise Refused("INVALID", f"the group {answer.job.group} reads the topic {answer.job.topic}")


def _check_done(answer: WaitAnswer, end_by: float) -> Generator[Request, bytes]:
    if not answer.state or answer.state == "done":
        return
    error = NotDone(format_id(answer.job.id), answer.state, answer.error)
    if answer.state == "dead":
        answer_by = min(time.monotonic() + _TRACEBACK_SECONDS, end_by + _ANSWER_GRACE_SECONDS)
        with suppress(Error):  # the ending is known, and matters more
            error.traceback = yield from history.read_traceback(answer.job, answer_by)
    raise error from (WorkerTraceback(f"\n{error.traceback.rstrip()}") if error.traceback else None)


class WorkerTraceback(Exception):
    """As the cause of NotDone, it makes Python print the worker's traceback above that of the waiter."""
