"""Tests which leasemq binary the package runs."""

import pytest

from leasemq import _binary


def create_program(path):
    path.parent.mkdir(parents=True)
    path.touch(0o755)
    return path


@pytest.mark.parametrize(
    "packages",
    [
        "lib/python3.10/site-packages",  # pip install --user or --prefix
        "lib64/python3.10/site-packages",
        "lib/python3.11/dist-packages",
        "lib/python/site-packages",  # --user on macOS
        ".",  # --target
    ],
)
def test_the_binary_of_the_wheel_is_preferred_to_other_versions(packages, tmp_path, monkeypatch):
    own = create_program(tmp_path / "installation/bin/leasemq")
    other = create_program(tmp_path / "system/leasemq")
    monkeypatch.delenv("LEASEMQ_BINARY", raising=False)
    monkeypatch.setenv("PATH", str(other.parent))
    monkeypatch.setattr(_binary.sysconfig, "get_path", lambda *_: str(other.parent))
    monkeypatch.setattr(_binary, "__file__", str(tmp_path / "installation" / packages / "leasemq/_binary.py"))
    assert _binary.find_binary() == str(own)

    own.unlink()
    assert _binary.find_binary() == str(other)
