"""Gather an image's writes, and give them to the disk all at once.

This is a disk's volatile cache, which the core expects below it. A write is answered without
waiting for the disk. At a flush, the primary and its standbys then write at the same time.
The structures are those of the kernel's `include/uapi/linux/aio_abi.h`.
"""

import ctypes
import os
import platform
import struct
from contextlib import suppress

from meshswarm.features.standby.agent.mirror.guards import aligned
from meshswarm.features.standby.mirror.interface import MIB
from meshswarm.formats.linux_calls import call

RUNS_MAX = 32

_IO_SETUP, _IO_DESTROY, _IO_SUBMIT, _IO_GETEVENTS = (
    (206, 207, 209, 208) if platform.machine() == "x86_64" else (0, 1, 2, 4)
)
_REQUEST, _EVENT = struct.Struct("=Q8xH2xIQQq16x"), struct.Struct("=Q8xq8x")
_PWRITE = 1


def _address(buffer: memoryview | bytearray) -> int:
    return ctypes.addressof(ctypes.c_char.from_buffer(buffer))


class WriteBatch:
    """Writes of whole blocks to one file with direct I/O. No two of them overlap."""

    def __init__(self) -> None:
        self.runs: list[tuple[int, int, int]] = []
        """The offset in the file, the offset in the buffer and the length of each write."""
        self._buffer, self._used = aligned(MIB), 0
        self._context = ctypes.c_ulong()
        with suppress(OSError):  # without asynchronous I/O, the writes take turns
            call("syscall", _IO_SETUP, RUNS_MAX, ctypes.addressof(self._context))

    def close(self) -> None:
        """Give up the kernel's context. The writes that wait are lost, as in a power cut."""
        if self._context.value:
            call("syscall", _IO_DESTROY, self._context.value)
            self._context.value = 0

    def renew_buffer(self) -> None:
        """Give back the memory that large writes have used."""
        if not self.runs:
            self._buffer = aligned(MIB)

    def add(self, offset: int, data: memoryview) -> bool:
        """Take a copy of a write. Return False if the others must be written first."""
        runs, used, length = self.runs, self._used, len(data)
        if used + length > MIB or len(runs) == RUNS_MAX:
            return False
        for start, _, size in runs:
            if start < offset + length and offset < start + size:
                return False
        self._buffer[used : used + length] = data
        self._used += length
        if runs and (last := runs[-1])[0] + last[2] == offset:
            runs[-1] = last[0], last[1], last[2] + length
        else:
            runs.append((offset, used, length))
        return True

    def clear(self) -> None:
        """Forget the writes."""
        self.runs, self._used = [], 0

    def write_to(self, file: int) -> None:
        """Write all. After an `OSError`, those that are not complete still wait."""
        if len(self.runs) > 1 and self._context.value:
            done = self._write_together(file)
            self.runs = [run for number, run in enumerate(self.runs) if done.get(number) != run[2]]
        while self.runs:
            offset, place, length = self.runs[-1]
            count = os.pwrite(file, self._buffer[place : place + length], offset)
            self.runs[-1:] = [(offset + count, place + count, length - count)] * (count < length)
        self._used = 0

    def _write_together(self, file: int) -> dict[int, int]:
        """Return the results by the number of their run. Some runs may not have been tried."""
        base, context, count = _address(self._buffer), self._context.value, len(self.runs)
        requests = bytearray().join(
            _REQUEST.pack(number, _PWRITE, file, base + place, length, offset)
            for number, (offset, place, length) in enumerate(self.runs)
        )
        first = _address(requests)
        pointers = struct.pack(f"={count}Q", *range(first, first + len(requests), _REQUEST.size))
        events, results = bytearray(count * _EVENT.size), dict[int, int]()
        try:
            count = call("syscall", _IO_SUBMIT, context, count, pointers)
        except OSError:  # none has begun, and a plain write will tell the reason
            return results
        while left := count - len(results):
            with suppress(InterruptedError):
                got = call("syscall", _IO_GETEVENTS, context, left, left, _address(events), None)
                results.update(_EVENT.iter_unpack(events[: got * _EVENT.size]))
        return results
