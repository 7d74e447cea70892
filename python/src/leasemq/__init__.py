"""Workers and senders for leasemq.

Define handlers on an App, and run them with ``python -m leasemq module:app``. An App also sends messages; a program
that only sends can use a Sender.
"""

from ._app import App
from ._errors import (
    BatchError,
    BinaryNotFound,
    Cancelled,
    CheckpointError,
    Duplicate,
    Error,
    OutcomeUnknown,
    Postpone,
    Refused,
    Reject,
    Unavailable,
)
from ._job import Job
from ._message import Message, Priority, Sent
from ._sender import Sender

__all__ = [
    "App",
    "BatchError",
    "BinaryNotFound",
    "Cancelled",
    "CheckpointError",
    "Duplicate",
    "Error",
    "Job",
    "Message",
    "OutcomeUnknown",
    "Postpone",
    "Priority",
    "Refused",
    "Reject",
    "Sender",
    "Sent",
    "Unavailable",
]
