"""Workers and senders for leasemq.

Define tasks or handlers on an App, and run them with ``python -m leasemq module:app``. An App also sends
messages and waits for their results; a program that does only that can use a Sender.
"""

from . import step
from ._admin.calls import Admin
from ._admin.results import Backlog, DeadJob
from ._app import App, TaskSet
from ._booking import Booking
from ._errors import (
    BatchError,
    BinaryNotFound,
    BookingTooLarge,
    Cancelled,
    CheckpointError,
    Duplicate,
    Error,
    JobEnded,
    JobNotFound,
    NoResult,
    NotDone,
    OutcomeUnknown,
    OutputLost,
    Postpone,
    Refused,
    Reject,
    Retry,
    SignalTooEarly,
    SignalTooLate,
    Unavailable,
    WaitTimeout,
)
from ._job import Job, current_job
from ._message import JobState, Message, Priority, Sending, Sent
from ._result import Chunk, JobStatus, JobStep, Result
from ._sender.sender import Sender
from ._task import AsyncTask, Task, TaskJob, TaskMessage, TaskSender
from ._version import __version__

__all__ = [
    "Admin",
    "App",
    "AsyncTask",
    "Backlog",
    "BatchError",
    "BinaryNotFound",
    "Booking",
    "BookingTooLarge",
    "Cancelled",
    "CheckpointError",
    "Chunk",
    "DeadJob",
    "Duplicate",
    "Error",
    "Job",
    "JobEnded",
    "JobNotFound",
    "JobState",
    "JobStatus",
    "JobStep",
    "Message",
    "NoResult",
    "NotDone",
    "OutcomeUnknown",
    "OutputLost",
    "Postpone",
    "Priority",
    "Refused",
    "Reject",
    "Result",
    "Retry",
    "Sender",
    "Sending",
    "Sent",
    "SignalTooEarly",
    "SignalTooLate",
    "Task",
    "TaskJob",
    "TaskMessage",
    "TaskSender",
    "TaskSet",
    "Unavailable",
    "WaitTimeout",
    "__version__",
    "current_job",
    "step",
]
