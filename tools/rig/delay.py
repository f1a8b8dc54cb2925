"""Delay the packets of a host without netem: `python -m tools.rig.delay TAP TAP SECONDS`."""

import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from tools.rig.rig import SWITCH, Rig

_TUNSETIFF, _TAP_WITHOUT_HEADER = 0x400454CA, 0x1002


@contextmanager
def delayed(rig: Rig, host: str, round_trip_s: float) -> Iterator[None]:
    """Lead the host's cable through a relay during the block."""
    port = f"port{rig.hosts.index(host) + 1}"
    inner, outer, bridge = (f"{port}-{part}" for part in ("inner", "outer", "bridge"))

    def ip(*lines: str) -> None:
        for line in lines:
            rig.run(SWITCH, "ip", *line.split())

    ip(*(f"tuntap add {tap} mode tap" for tap in (inner, outer)), f"link add {bridge} type bridge")
    command = (sys.executable, "-m", __name__, inner, outer, str(round_trip_s / 2))
    process = rig.spawn(SWITCH, command, sys.stderr.fileno(), out=subprocess.PIPE)
    try:
        assert process.stdout is not None
        process.stdout.read()  # it closes its output once it has both devices
        ip(f"link set {bridge} up", f"link set {outer} master bridge up")
        ip(f"link set {inner} master {bridge} up", f"link set {port} master {bridge}")
        yield
    finally:
        process.kill()
        process.communicate()
        ip(
            f"link set {port} master bridge",
            *(f"link del {link}" for link in (inner, outer, bridge)),
        )


def _opened(tap: str) -> int:
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", tap.encode(), _TAP_WITHOUT_HEADER))
    return descriptor


def relay(first: int, second: int, delay_s: float) -> None:
    """Pass each frame to the other device after the delay."""
    other, frames = {first: second, second: first}, deque[tuple[float, int, bytes]]()
    while True:
        wait_s = max(0.0, frames[0][0] - time.monotonic()) if frames else None
        for tap in select.select([*other], [], [], wait_s)[0]:
            frames.append((time.monotonic() + delay_s, other[tap], os.read(tap, 65_536)))
        while frames and frames[0][0] <= time.monotonic():
            with suppress(OSError):  # the device is not up yet
                os.write(*frames.popleft()[1:])


if __name__ == "__main__":
    taps = _opened(sys.argv[1]), _opened(sys.argv[2])
    os.nice(-20)
    os.close(sys.stdout.fileno())
    relay(*taps, float(sys.argv[3]))
