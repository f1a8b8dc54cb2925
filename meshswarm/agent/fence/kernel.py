"""Keep a task's deadline in nftables: in its network namespace, or on the host before that.

Packets pass only while the *gate* names a set whose elements have not timed out. The kernel counts
a timeout from when it gets it, which may be long after it was computed. So a new deadline goes into
a second set, and the gate is turned to that set only after the clock has shown that it was on time.

A *hold* is a chain of its own in the same table. It can only drop packets, and times out too.
All calls block.
"""

import logging
import os
import re
from collections.abc import Callable, Sequence
from contextlib import closing
from ipaddress import IPv4Address
from pathlib import Path

from meshswarm.agent.network.programs import Nftables
from meshswarm.agent.runtimes.procfs import boot_ms

log = logging.getLogger(__name__)


KERNEL_SLACK_MS = 500
"""How much later than its deadline the kernel may cut off a task; the leader allows for as much."""

RESERVE_MS = 4_000
"""The kernel's deadline is renewed when it is this near. That leaves time to replace a watchdog."""

_BARE_ACK = "tcp flags == ack meta length <= 100"
"""Matches a packet with nothing but headers, in IPv4 or IPv6. Short data has the flag PSH."""


class KernelFence:
    """One task's table. `run` carries out nftables commands as one transaction, or raises
    `OSError`. Tasks that share a namespace have a table each, and each table can stop all traffic.
    With `addresses`, the table is in the host's namespace, and stops only their traffic.
    """

    def __init__(
        self,
        name: str,
        run: Callable[[str], str],
        boot_ms: Callable[[], int],
        addresses: Sequence[str] = (),
    ) -> None:
        self._addresses = ", ".join(str(IPv4Address(address)) for address in addresses)
        self._table, self._run, self._boot_ms = f"inet meshswarm_fence_{name}", run, boot_ms
        self._is_built, self._until_ms = False, 0
        self._spare, self._held_until_ms = "a", 0
        self.has_lapsed = False
        """Whether the deadline of an earlier watchdog has passed."""
        if f"table {self._table}" in run("list tables").splitlines():
            listed = run(f"list table {self._table}")
            if used := re.search(r"@([ab]) accept", listed):
                self._spare = "b" if used[1] == "a" else "a"
                self.has_lapsed = "expires" not in run(f"list set {self._table} {used[1]}")
            else:
                self.has_lapsed = "chain gate" in listed

    def follow(self, until_ms: int) -> None:
        """Let traffic pass until `until_ms` at the latest; write to the kernel only if needed."""
        now_ms = self._boot_ms()
        is_near = self._until_ms - now_ms <= max(RESERVE_MS, (until_ms - now_ms) // 3)
        if until_ms <= now_ms:
            until_ms = 0
        if self._is_built and (
            until_ms == self._until_ms or (until_ms > self._until_ms and not is_near)
        ):
            return
        was_built, self._is_built = self._is_built, False  # a failure may mean that it was deleted
        table, spare = self._table, self._spare
        if not was_built:
            sets = (f"set {name} {{ type nf_proto; flags timeout; }}\n" for name in "ab")
            self._run(f"table {table} {{\n{''.join(sets)}}}")
        commands = [] if was_built else [self._chains()]
        commands.append(f"flush chain {table} gate")
        if until_ms:
            self._fill_spare(until_ms)
            commands.append(f"add rule {table} gate meta nfproto @{spare} accept")
        self._run("\n".join(commands))
        self._is_built, self._until_ms = True, until_ms
        self._spare = "b" if spare == "a" else "a"

    def _fill_spare(self, until_ms: int) -> None:
        where, began_ms = f"{self._table} {self._spare}", self._boot_ms()
        self._run(_filled(where, until_ms - began_ms))
        if self._boot_ms() - began_ms > KERNEL_SLACK_MS - 50:
            raise TimeoutError("the kernel got the deadline too late")

    def _chains(self) -> str:
        table = self._table
        lines = [f"add chain {table} gate"]
        if self._addresses:
            lines += [
                f"add chain {table} host {{ type filter hook prerouting priority 0; }}",
                f"flush chain {table} host",
                f"add rule {table} host ip saddr {{ {self._addresses} }} jump gate",
                f"add rule {table} host ip saddr {{ {self._addresses} }} drop",
            ]
            return "\n".join(lines)
        for hook, device in (("prerouting", "iif"), ("postrouting", "oif")):
            lines += [
                f"add chain {table} {hook} {{ type filter hook {hook} priority 0; policy drop; }}",
                f"flush chain {table} {hook}",
                f"add rule {table} {hook} {device} 1 accept",  # the index of loopback
                f"add rule {table} {hook} jump gate",
            ]
        # A reset carries no data, so it may pass the fence.
        lines.append(f"add rule {table} postrouting tcp flags & rst == rst accept")
        return "\n".join(lines)

    def hold(self, until_ms: int, companions: Sequence[str]) -> bool:
        """Drop what the task sends until `until_ms`, except to these addresses; 0 ends the hold.

        The task still receives and acknowledges, so its clients do not back off. It accepts no
        connection, so a new request stays with its sender. Name servers are still reached, since a
        look-up would fail and not wait. Return whether this call has ended a hold.
        """
        table, left_ms = self._table, until_ms - self._boot_ms()
        if (until_ms := until_ms if left_ms > 0 else 0) == self._held_until_ms:
            return False
        passing = ["oif 1", _BARE_ACK, "tcp flags & rst == rst", "udp dport 53", "tcp dport 53"]
        passing += [f"ip daddr {IPv4Address(address)}" for address in companions]
        commands = [
            f"add table {table}",
            f"add set {table} held {{ type nf_proto; flags timeout; }}",
            f"add chain {table} hold {{ type filter hook postrouting priority 1; }}",
            f"flush chain {table} hold",
        ]
        if until_ms:
            commands += [f"add rule {table} hold {match} accept" for match in passing]
            commands.append(f"add rule {table} hold meta nfproto @held drop")
            commands.append(_filled(f"{table} held", left_ms))
        self._run("\n".join(commands))
        self._held_until_ms = until_ms
        return not until_ms

    def remove(self) -> None:
        """Let all traffic pass."""
        self._run(f"add table {self._table}\ndelete table {self._table}")


def _filled(where: str, span_ms: int) -> str:
    """Return the commands after which a set matches all packets for `span_ms`."""
    seconds, milliseconds = divmod(max(1, span_ms), 1_000)
    minutes, seconds = divmod(seconds, 60)
    timeout = f"timeout {minutes}m{seconds}s{milliseconds + 10}ms"  # less than a tick is never
    return f"flush set {where}\nadd element {where} {{ ipv4 {timeout}, ipv6 {timeout} }}"


# --- the fence during a container's start ---------------------------------------------------------
# A container's namespace exists only after its start, and both agent and watchdog may die before
# that. So it is fenced from outside, by its addresses, until it has a fence of its own.


class StartFence:
    """One task's table on the host. A file beside its `marker` tells later processes of it."""

    def __init__(self, marker: Path) -> None:
        self._name, self._note = marker.name, Path(f"{marker}.starts")
        self._fence: KernelFence | None = None

    @property
    def may_exist(self) -> bool:
        """Return whether the table may be in the kernel."""
        return self._fence is not None or os.path.exists(self._note)

    def has_lapsed(self) -> bool:
        """Return whether the deadline of an earlier watchdog has passed. Raises `OSError`."""
        return self.may_exist and KernelFence(self._name, _run, boot_ms).has_lapsed

    def follow(self, addresses: Sequence[str], until_ms: int) -> None:
        """Let these addresses send until `until_ms` at the latest. Raises `OSError`."""
        if self._fence is None:
            self._note.touch()
            self._fence = KernelFence(self._name, _run, boot_ms, addresses)
        self._fence.follow(until_ms)

    def remove(self) -> None:
        """Remove the table, also that of an earlier process."""
        try:
            if self.may_exist:
                KernelFence(self._name, _run, boot_ms).remove()
                self._fence = None
                self._note.unlink(missing_ok=True)
        except OSError as error:
            log.warning("task=%s keeps its rules on the host: %s", self._name, error)


def _run(commands: str) -> str:
    with closing(Nftables()) as nftables:
        return nftables.run(commands)
