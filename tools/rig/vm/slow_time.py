"""Let time pass more slowly, so that an emulated processor keeps the product's real deadlines.

Leases and watchdogs last seconds, and an emulated node can need longer for one step. So the
machines, the manager, the commands and this rig all use clocks that run `FACTOR` times slower.

`python -m tools.rig.vm.slow_time ARGUMENTS` is `meshswarm ARGUMENTS` with such clocks.
"""

import re
import runpy
import time
from datetime import UTC, datetime
from pathlib import Path

from tools.rig.debian import CannotRun

FACTOR = 5

_monotonic_ns, _time_ns, _gettime_ns = time.monotonic_ns, time.time_ns, time.clock_gettime_ns


def begin() -> None:
    """Slow down the clocks that meshswarm reads. All processes that do this have the same time."""
    slow = {
        "monotonic_ns": lambda: _monotonic_ns() // FACTOR,
        "monotonic": lambda: _monotonic_ns() / FACTOR / 1e9,
        "clock_gettime_ns": lambda clock: _gettime_ns(clock) // FACTOR,
        "time_ns": lambda: _time_ns() - _monotonic_ns() * (FACTOR - 1) // FACTOR,
    }
    vars(time).update(slow)


def boot_options() -> tuple[str, ...]:
    """Return the options with which a guest's kernel keeps the pace of this process.

    The guest reads this machine's cycle counter, and is told that it counts faster than it does.
    """
    found = re.search(r"bogomips\s*: ([\d.]+)", Path("/proc/cpuinfo").read_text())
    if found is None:
        raise CannotRun("slow clocks need an x86 machine, whose cycle counter the guests read")
    counter_khz = 500 * float(found[1])  # Linux derives the figure from that counter
    return (
        "clocksource=tsc",
        f"tsc_early_khz={FACTOR * counter_khz:.0f}",
        "sysctl.net.ipv4.tcp_invalid_ratelimit=0",  # keepalive probes from outside are not slower
    )


def date() -> str:
    """Return the present time as QEMU wants it for a machine's clock."""
    return f"{datetime.fromtimestamp(time.time_ns() / 1e9, UTC):%FT%T}"


if __name__ == "__main__":
    begin()
    runpy.run_module("meshswarm", run_name="__main__")
