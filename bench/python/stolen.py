"""The CPU time that the host of a virtual machine withholds from it."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

STAT = Path("/proc/stat")


def read_ticks() -> tuple[int, int]:
    """Returns the stolen and the total CPU time in clock ticks, or zeros on a system without these counters."""
    if not STAT.exists():
        return 0, 0
    *others, stolen = map(int, STAT.read_text().split()[1:9])  # the user times include the guest times that follow
    return stolen, stolen + sum(others)


@contextlib.contextmanager
def reporting_stolen_time() -> Iterator[None]:
    """Prints the stolen share of all CPU time at the end of the block."""
    stolen_before, total_before = read_ticks()
    yield
    stolen, total = read_ticks()
    if total > total_before:
        print(f"CPU time stolen by the host: {(stolen - stolen_before) / (total - total_before):.1%}")
