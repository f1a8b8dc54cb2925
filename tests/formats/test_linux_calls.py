"""The calls work alike, whether Python has them or not."""

import os
import signal
import subprocess

import pytest

from meshswarm.formats.linux_calls import memfd_create, pidfd_open, pidfd_send_signal


@pytest.fixture(autouse=True, params=["as built", "as by uv"])
def _python(request, monkeypatch):
    if request.param == "as by uv":
        for name in ("os.pidfd_open", "os.memfd_create", "signal.pidfd_send_signal"):
            monkeypatch.delattr(name, raising=False)


def test_a_process_gets_signals_until_it_has_ended():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        pidfd = pidfd_open(process.pid)
        assert not os.get_inheritable(pidfd)
        pidfd_send_signal(pidfd, signal.SIGTERM)
    assert -signal.SIGTERM == process.returncode
    with pytest.raises(ProcessLookupError):
        pidfd_send_signal(pidfd, signal.SIGTERM)
    os.close(pidfd)
    with pytest.raises(ProcessLookupError):
        pidfd_open(process.pid)


def test_a_file_in_memory_keeps_its_content_and_is_not_inherited():
    with open(memfd_create("test"), "w+b", buffering=0) as file:
        file.write(b"abc")
        assert b"abc" == os.pread(file.fileno(), 9, 0)
        assert not os.get_inheritable(file.fileno())
