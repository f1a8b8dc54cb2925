"""When a deadline is written to the kernel, and that a late one never takes effect."""

import signal

import pytest

from meshswarm.agent.fence.kernel import KERNEL_SLACK_MS, RESERVE_MS, KernelFence
from meshswarm.agent.runtimes.procfs import signal_number
from meshswarm.control.standby import takeovers


class Kernel:
    """Notes the transactions of a fence. Each takes `delay_ms`."""

    def __init__(self) -> None:
        self.now_ms = self.delay_ms = 0
        self.said: list[str] = []
        self.fence = KernelFence("t", self._run, lambda: self.now_ms)

    def _run(self, commands: str) -> str:
        self.now_ms += self.delay_ms
        self.said.append(commands)
        return ""

    @property
    def gates(self) -> int:
        """Return how often the gate was turned to a new deadline."""
        return sum("gate meta nfproto" in message for message in self.said)


def test_the_leader_allows_for_the_slack_of_the_kernel() -> None:
    assert KERNEL_SLACK_MS <= takeovers.KERNEL_SLACK_MS


def test_a_lease_is_written_only_when_the_kernels_deadline_nears() -> None:
    kernel = Kernel()
    for kernel.now_ms in range(0, 60_000, 1_000):
        kernel.fence.follow(kernel.now_ms + 10_000)
    assert 60_000 // (10_000 - RESERVE_MS) == kernel.gates


def test_an_earlier_deadline_is_written_at_once() -> None:
    kernel = Kernel()
    kernel.fence.follow(70_000)
    kernel.fence.follow(10_000)
    assert (2, True) == (kernel.gates, "timeout 0m10s" in kernel.said[-2])


def test_a_deadline_that_reaches_the_kernel_late_does_not_open_the_gate() -> None:
    kernel = Kernel()
    kernel.fence.follow(3_000)
    kernel.delay_ms = KERNEL_SLACK_MS
    with pytest.raises(TimeoutError):
        kernel.fence.follow(10_000)
    assert 1 == kernel.gates
    assert kernel.said[-1].startswith("flush set inet meshswarm_fence_t b"), "not the one in use"


@pytest.mark.parametrize(
    ("name", "number"),
    [
        *((name, signal.SIGINT) for name in ("SIGINT", "int", "2")),
        ("SIGUSR1", signal.SIGUSR1),
        ("SIGRTMIN+3", signal.SIGRTMIN + 3),
        *((name, 0) for name in ("", "SIGNONE", "?")),
    ],
)
def test_stop_signals_are_read_as_engines_read_them(name: str, number: int) -> None:
    assert number == signal_number(name)
