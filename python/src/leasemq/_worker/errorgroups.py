"""Which exception counts if a handler raises several, as asyncio.TaskGroup and AnyIO do with exception groups."""

from __future__ import annotations

from .._errors import BookingPostponed, Cancelled, Duplicate, Postpone, Reject, Retry

CHOSEN_OUTCOMES = (Cancelled, Reject, Retry, Postpone, Duplicate)
"""The exceptions by which a handler chooses its outcome. Within a group, an earlier one overrides a later one."""
_EXPECTED = (*CHOSEN_OUTCOMES, BookingPostponed)


def choose(error: BaseException) -> BaseException:
    """Returns the exception that decides the outcome.

    A group stands for a chosen outcome among its members. If it also has unexpected errors, the group itself fails the
    attempt, unless the job is cancelled or rejected anyway.
    """
    members = [_postponement(m) if isinstance(m, BookingPostponed) else m for m in _members(error)]
    expected = all(isinstance(member, CHOSEN_OUTCOMES) for member in members)
    for kind in CHOSEN_OUTCOMES if expected else (Cancelled, Reject):
        for member in members:
            if isinstance(member, kind):
                if not expected and member.__context__ is None:
                    member.__context__ = error  # the traceback then shows the other errors
                return member
    return error


def _postponement(error: BookingPostponed) -> Postpone:
    postponement = Postpone(0.001)  # without a delay, the suspension of another branch would override it
    postponement.__cause__ = error
    return postponement


def unlink_from_group(error: BaseException) -> None:
    """Ends the reference cycle that choose makes between a group and its chosen member."""
    if (context := error.__context__) is not None and any(member is error for member in _members(context)):
        error.__context__ = None


def reason_of(error: BaseException) -> BaseException:
    """Returns the error behind a Retry without a text of its own, and otherwise the exception itself."""
    if isinstance(error, Retry) and not str(error):
        return (error.__cause__ if error.__suppress_context__ else error.__context__) or error
    return error


def first_unexpected(error: BaseException) -> BaseException:
    """Returns the member of a group that describes a failure. Any other exception describes itself."""
    return next((member for member in _members(error) if not isinstance(member, _EXPECTED)), error)


def _members(error: BaseException) -> list[BaseException]:
    if not isinstance(error, BaseExceptionGroup):
        return [error]
    return [member for inner in error.exceptions for member in _members(inner)]
