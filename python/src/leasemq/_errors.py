"""The errors of the package, and the exceptions by which a handler chooses an outcome."""

from __future__ import annotations

from functools import partial

from ._message import Duration, JobState, Sent, delay_milliseconds


class Error(Exception):
    """The base class of the errors that this package raises. Invalid arguments raise ValueError or TypeError."""

    shard = ""
    """The shard on which the call has failed, if the Sender has ``shards``."""


class Refused(Error):
    """The broker refused the message, the request or the log-in. A refused message is not stored.

    ``status`` is the protocol's name for the refusal, such as "NOT_ALLOWED" or "STORE_FULL".
    """

    def __init__(self, status: str, message: str = "") -> None:
        super().__init__(status, message)
        self.status = status
        self.message = message

    def __str__(self) -> str:
        return f"{self.status}: {self.message}" if self.message else self.status


class Unavailable(Error):
    """No connection to the broker could be made in time. The message is not stored."""


class OutcomeUnknown(Error):
    """The message was sent, but no answer arrived in time. It may be stored."""


class BatchError(Error):
    """Some messages of a batch failed. ``results`` has a Sent or an Error for each message, in order."""

    def __init__(self, results: list[Sent | Error]) -> None:
        super().__init__(results)
        self.results = results

    def __str__(self) -> str:
        errors = [result for result in self.results if isinstance(result, Error)]
        return f"{len(errors)} of {len(self.results)} messages failed; the first error: {errors[0]}"


class JobNotFound(Error):
    """The broker does not know the id, or the topic does not remember the unique key."""


class WaitTimeout(Error, TimeoutError):
    """The job did not end within the timeout of a wait. The job goes on."""


class NotDone(Error):
    """The job has ended, but not with an ack.

    ``state`` is "dead", "cancelled", "dropped", "skipped" or "ended". ``error`` is the reason, such as the last error
    of a dead job. ``traceback`` is that of a dead job's last attempt, or empty if that attempt has none.
    """

    traceback = ""

    def __init__(self, id: str, state: JobState, error: str = "") -> None:
        super().__init__(id, state, error)
        self.id = id
        self.state = state
        self.error = error

    def __str__(self) -> str:
        if self.state == "ended":
            return f"the job {self.id} has ended, and the broker does not know how"
        return f"the job {self.id} is {self.state}" + (f": {self.error}" if self.error else "")


class NoResult(Error):
    """The job is done, but its result was discarded, has expired or was never stored."""


class SignalTooLate(Error):
    """The job has stopped waiting for the signal, because the timeout of its step has passed."""


class SignalTooEarly(Error):
    """The job is delayed, or its group does not read the topic yet. Send the signal again later."""


class JobEnded(Error):
    """The job has finished, so it takes no signals. An earlier copy of the signal may have reached it."""


class OutputLost(Error):
    """The job is done, but a part of its output is no longer available. Its result is not affected."""


class CheckpointError(Error):
    """A checkpoint was not saved, usually because the job has lost its lease."""


class BookingTooLarge(Error):
    """A booking exceeds a whole budget of the job's group or order key."""


class BinaryNotFound(Error):
    """The leasemq binary, which workers, Admin and test brokers need, is not installed."""


class Reject(Exception):
    """Raise this in a handler to make the job dead at once. The argument is stored as the reason."""


class Postpone(Exception):
    """Raise this in a handler to get the job again after ``delay`` seconds. No failure is counted."""

    def __init__(self, delay: Duration) -> None:
        super().__init__(delay)
        self.delay_ms = delay_milliseconds("delay", delay)


class Retry(Exception):
    """Raise this in a task or handler to fail the attempt, and to retry after ``after`` instead of the back-off.

    Unlike Postpone, it counts as a failure. With ``raise Retry(after=60) from error``, the job shows that error.
    """

    def __init__(self, reason: str = "", *, after: Duration) -> None:
        super().__init__(reason)
        self.delay_ms = delay_milliseconds("after", after)

    def __reduce__(self) -> tuple[object, ...]:
        return partial(type(self), after=self.delay_ms / 1000), self.args


class Duplicate(Exception):
    """Raise this in a handler to ack a job whose work was already done. The broker counts it as a duplicate.

    ``result``, unless it is None, is stored as the job's result.
    """

    result: object = None

    def __init__(self, *args: object, result: object = None) -> None:
        super().__init__(*args)
        self.result = result


class Cancelled(BaseException):
    """The methods of a Job raise this when the job has to stop. The argument is the cause.

    Like asyncio.CancelledError, it is not caught by ``except Exception``.
    """


class BookingPostponed(BaseException):
    """Job.book raises this to end an attempt that cannot wait for its budget any longer. It stands for a Postpone.

    It is not an Exception, because code that retries or reports the errors of a provider's call must not catch it.
    """
