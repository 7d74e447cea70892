"""Finds the leasemq binary."""

from __future__ import annotations

import os
import shutil
import sysconfig
from pathlib import Path

from ._errors import BinaryNotFound

VARIABLE = "LEASEMQ_BINARY"


def find_binary() -> str:
    """Returns the binary that LEASEMQ_BINARY names, else the one that a wheel has installed, else the one in PATH."""
    if named := os.environ.get(VARIABLE):
        if found := shutil.which(named):
            return os.path.abspath(found)
        raise BinaryNotFound(f"{VARIABLE} is {named!r}, which is not an executable file")
    directories = [
        str(_scripts_beside_package()),
        sysconfig.get_path("scripts"),
        *os.get_exec_path(),
        sysconfig.get_path("scripts", sysconfig.get_preferred_scheme("user")),
    ]
    if found := shutil.which("leasemq", path=os.pathsep.join(directories)):
        return os.path.abspath(found)
    raise BinaryNotFound(
        "the leasemq binary is not installed. Install a wheel that deploy/build has made, which contains it; "
        f"or put it into PATH, for example with 'go install ./cmd/leasemq'; or set {VARIABLE} to its path"
    )


def _scripts_beside_package() -> Path:
    """Returns where pip has put the wheel's binary. With --user or --prefix, the interpreter has another directory."""
    packages = Path(__file__).parent.parent
    if packages.match("lib*/*/*-packages"):
        return packages.parents[2] / "bin"
    return packages / "bin"  # pip install --target
