"""Run `meshswarm` in a process that is forked from one which has loaded its modules.

A new interpreter spends about a second on imports, and tests with real clusters run thousands of
commands. A forked command has its own arguments, environment, folder and output, and the network
of the thread that asks for it. A test of the process itself (its imports, its input, `ps`)
starts `tools.bench.lab.command` instead.
"""

import gc
import multiprocessing
import os
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from multiprocessing import connection, forkserver
from pathlib import Path

_FORKS = multiprocessing.get_context("forkserver")
_FORKS.set_forkserver_preload(["tests.support.preloaded"])
_LOCK = threading.Lock()
"""Only one thread may read an exit code, and each start reads those of all ended processes."""


def start_server() -> None:
    """Start the server now, so that it does not begin on a host of the rig and end with it."""
    with _LOCK:
        forkserver.ensure_running()


class Forked:
    """`meshswarm ARGUMENTS` without input, with the methods of `subprocess.Popen`.

    It appends its output and its errors to files, which may be the same. `prepare` runs in the new
    process before the command.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        environment: Mapping[str, str],
        out: Path,
        errors: Path,
        folder: Path = Path(),
        prepare: Callable[[], None] | None = None,
    ) -> None:
        self.args = ["meshswarm", *map(os.fspath, arguments)]
        network = Path(f"/proc/{os.getpid()}/task/{threading.get_native_id()}/ns/net")
        order = (self.args, dict(environment), network, out, errors, folder, prepare)
        self._process = _FORKS.Process(target=_run, args=order, daemon=True)
        for file in (out, errors):
            file.touch()
        with _LOCK:
            self._process.start()
        assert self._process.pid is not None, "it was started"
        self.pid: int = self._process.pid

    def poll(self) -> int | None:
        with _LOCK:
            return self._process.exitcode

    def wait(self, timeout: float | None = None) -> int:
        connection.wait([self._process.sentinel], timeout)
        code = self.poll()
        if code is None:
            raise subprocess.TimeoutExpired(self.args, timeout)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)


def run_forked(
    arguments: Sequence[str],
    environment: Mapping[str, str],
    timeout_s: float | None,
    folder: Path = Path(),
) -> subprocess.CompletedProcess[str]:
    """Run `meshswarm ARGUMENTS` to its end, as `subprocess.run` does with captured text."""
    with tempfile.NamedTemporaryFile("r") as out, tempfile.NamedTemporaryFile("r") as errors:
        process = Forked(arguments, environment, Path(out.name), Path(errors.name), folder)
        try:
            code = process.wait(timeout_s)
        except subprocess.TimeoutExpired as error:
            error.add_note(out.read() + errors.read())
            raise
        finally:
            process.kill()
            process.wait()
        return subprocess.CompletedProcess(process.args, code, out.read(), errors.read())


def _run(
    command: list[str],
    environment: dict[str, str],
    network: Path,
    out: Path,
    errors: Path,
    folder: Path,
    prepare: Callable[[], None] | None,
) -> None:
    from meshswarm.cli.main import main

    for number, name in enumerate((os.devnull, out, errors)):
        descriptor = os.open(name, os.O_RDWR | os.O_APPEND)
        if descriptor != number:
            os.dup2(descriptor, number)
            os.close(descriptor)
    if not network.samefile("/proc/self/ns/net"):
        with network.open("rb") as namespace:
            os.setns(namespace, os.CLONE_NEWNET)
    if prepare is not None:
        prepare()
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = command
    gc.enable()
    sys.exit(main())
