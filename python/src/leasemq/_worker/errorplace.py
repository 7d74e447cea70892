"""Where an exception was raised, for the error of an attempt."""

from __future__ import annotations

import os
import site
import sys
import sysconfig
import traceback
from functools import cache
from types import FrameType, TracebackType

from .tracebacktext import format_from

_MAX_TRACEBACK_CHARACTERS = 8 << 10  # the broker keeps as many bytes
_MAX_LINE_CHARACTERS = 1024
_OWN_DIRECTORY = os.path.dirname(os.path.dirname(__file__)) + os.sep  # of the whole package


def traceback_of(whole: BaseException) -> str:
    """Returns the traceback from the first frame outside this package on, or "" if it cannot be formatted."""
    try:
        return format_from(whole, _skip_own_frames(whole))
    except Exception:  # a broken exception must not leave the job without an outcome
        return ""


def describe(error: BaseException, whole: BaseException, handler: object, text: str = "") -> dict[str, object]:
    """Returns the fields file, line and traceback of an outcome. ``whole`` is the error, or its exception group.
    ``text`` is ``traceback_of(whole)``, if the caller already has it.

    The place is the innermost frame of the application. That of a library would be the same for many unrelated errors.
    """
    first = _skip_own_frames(error) or _skip_own_frames(whole)
    if not first:  # it was never raised, or this package has raised it
        return {}
    frames = list(traceback.walk_tb(first))
    package = package_of(handler)
    frame, line = next((entry for entry in reversed(frames) if is_application(entry[0], package)), frames[-1])
    fields: dict[str, object] = {"file": _short_path(frame), "line": line}
    if not (lines := (text or traceback_of(whole)).splitlines()):
        return fields
    # A long message would otherwise push the frames out of the end that the broker keeps.
    text = "\n".join(line[:_MAX_LINE_CHARACTERS] for line in lines)
    return fields | {"traceback": text[-_MAX_TRACEBACK_CHARACTERS:]}


def prepare() -> None:
    """Loads what the first traceback needs. A job that reaches its time limit has only milliseconds to report it."""
    _library_directories()
    frame = sys._getframe()
    format_from(TimeoutError(), as_traceback([frame]))


def as_traceback(frames: list[FrameType]) -> TracebackType | None:
    """Converts a stack, outermost frame first, to the traceback of an exception that was never raised."""
    first = None
    for frame in reversed(frames):
        first = TracebackType(first, frame, frame.f_lasti, frame.f_lineno or frame.f_code.co_firstlineno)
    return first


def _skip_own_frames(error: BaseException) -> TracebackType | None:
    first = error.__traceback__
    while first and first.tb_frame.f_code.co_filename.startswith(_OWN_DIRECTORY):
        first = first.tb_next
    return first


def package_of(handler: object) -> str:
    return str(getattr(handler, "__module__", "")).partition(".")[0]


def is_application(frame: FrameType, package: str) -> bool:
    """The handler's package counts as the application even if it is installed like a library."""
    path = frame.f_code.co_filename
    if path.startswith(("<", _OWN_DIRECTORY)):
        return False
    return _module_name(frame).partition(".")[0] == package or not path.startswith(_library_directories())


@cache
def _library_directories() -> tuple[str, ...]:
    paths = sysconfig.get_paths()
    directories = {paths["stdlib"], paths["purelib"], paths["platlib"], *site.getsitepackages()}
    return tuple(directory + os.sep for directory in (*directories, site.getusersitepackages()))


def _module_name(frame: FrameType) -> str:
    return str(frame.f_globals.get("__name__", ""))


def _short_path(frame: FrameType) -> str:
    """Returns the path from the top-level package on, which is the same on every machine."""
    parts = frame.f_code.co_filename.split(os.sep)
    depth = _module_name(frame).count(".") + 1 + (parts[-1] == "__init__.py")
    return "/".join(parts[-depth:])
