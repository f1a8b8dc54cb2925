"""Pass frames between two tap devices, each one late: `distance.py SECONDS TAP TAP`.

This stands in for netem, which not every kernel has.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

TUNSETIFF, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0002, 0x1000


def opened(name: str) -> int:
    """Return a descriptor of this tap device."""
    descriptor = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(descriptor, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TAP | IFF_NO_PI))
    return descriptor


def relay(delay_s: float, one: int, other: int) -> None:
    """Write each frame of one device to the other one after the delay, for ever."""
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(0.0, under_way[0][0] - time.monotonic()) if under_way else None
        for source in select.select([one, other], [], [], wait_s)[0]:
            target = other if source == one else one
            under_way.append((time.monotonic() + delay_s, target, os.read(source, 65_536)))
        while under_way and under_way[0][0] <= time.monotonic():
            _, target, frame = under_way.popleft()
            with suppress(OSError):  # a device that is down loses the frame, as a cable would
                os.write(target, frame)


if __name__ == "__main__":
    relay(float(sys.argv[1]), opened(sys.argv[2]), opened(sys.argv[3]))
