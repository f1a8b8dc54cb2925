"""Run the parts of a test run, in turn or side by side, and keep what each of them took."""

import json
import os
import shlex
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from tools.suite.meters import Descendants, Machine

PYTEST = ("-m", "pytest")
SAMPLE_S = 2.0


@dataclass(frozen=True)
class Part:
    """One command of a run."""

    name: str
    program: Sequence[str]
    """The first arguments of Python. A repeat of failed tests begins with them, too."""
    arguments: Sequence[str] = ()
    yields: bool = False
    """Whether it has the least priority, and takes only the processor time that others leave."""


@dataclass(frozen=True)
class Result:
    """How a part ended, and where its time went."""

    part: Part
    code: int
    wall_s: float
    processor_s: float
    shares: Mapping[str, float]
    """What the whole machine did meanwhile; see `Machine.shares`."""
    loop_ms: float
    files: Mapping[str, Sequence[float]]
    """The wall time and the processor time of each test file, in seconds."""
    failed: Sequence[str]
    """The failed tests, and the files that could not be collected."""


class Run:
    """Runs parts with this Python."""

    def __init__(self) -> None:
        self.results: list[Result] = []
        self.is_interrupted = False

    def interrupt(self) -> None:
        """Begin no further part. Ctrl-C reaches the running ones by itself."""
        self.is_interrupted = True

    def do(self, *parts: Part, out: IO[str] | None = None) -> None:
        """Run the parts in turn, whether or not one fails."""
        for part in parts:
            if not self.is_interrupted:
                self.results.append(measured(part, out))

    @contextmanager
    def beside(self, *parts: Part) -> Iterator[None]:
        """Run the parts in turn during the block. Then wait for them, and print their output."""
        with tempfile.TemporaryFile("w+", errors="replace") as out, ThreadPoolExecutor() as pool:
            running = pool.submit(self.do, *parts, out=out)
            yield
            running.result()
            out.seek(0)
            print(out.read(), end="", flush=True)


def measured(part: Part, out: IO[str] | None = None) -> Result:
    """Run the part to its end. Its output goes to `out`, or else where ours goes."""
    words = [*part.program, *part.arguments]
    print(f"run: {part.name}: python {shlex.join(words)}", file=out or sys.stderr, flush=True)
    with tempfile.NamedTemporaryFile("r", prefix="meshswarm-record-") as record:
        if part.program[-2:] == PYTEST:
            words.append(f"--record={record.name}")  # see tests/support/record.py
        command = [*(("nice", "-n", "19") if part.yields else ()), sys.executable, *words]
        machine, began_s = Machine(), time.monotonic()
        process = subprocess.Popen(command, stdout=out, stderr=out)
        processor_s = _watch(process, machine)
        recorded = json.loads(Path(record.name).read_text() or '{"files": {}, "failed": []}')
    wall_s, shares = time.monotonic() - began_s, machine.shares()
    return Result(
        part, process.returncode, wall_s, processor_s, shares, machine.loop_ms(), **recorded
    )


def _watch(process: "subprocess.Popen[bytes]", machine: Machine) -> float:
    """Wait for the end of the process, and return its processor time with all descendants."""
    descendants, samples_s, has_ended = Descendants(process.pid), [0.0], threading.Event()

    def sample() -> None:
        machine.calibrate()
        while not has_ended.wait(SAMPLE_S):
            samples_s.append(descendants.take_s())
            machine.calibrate()

    sampler = threading.Thread(target=sample, name="sampler")
    sampler.start()
    try:
        _, status, usage = os.wait4(process.pid, 0)
    finally:
        has_ended.set()
        sampler.join()
    process.returncode = os.waitstatus_to_exitcode(status)
    # The samples lack the last seconds, and the kernel's sum lacks those that nobody waited for.
    return max(sum(samples_s), usage.ru_utime + usage.ru_stime)
