"""Let our marked connections pass the iptables rules of the engine and of ufw. All calls block.

A packet must be accepted by every table, so our own table cannot do that. Without these rules the
engine's policy drops all forwarded connections.
"""

from collections.abc import Iterator
from pathlib import Path

from meshswarm.agent.network import programs
from meshswarm.network.devices import MARK, MARK_MASK

_RULE = ("-m", "connmark", "--mark", f"{MARK:#x}/{MARK_MASK:#x}", "-j", "ACCEPT")
_USERS = "DOCKER-USER"
_LEGACY_TABLES = Path("/proc/thread-self/net/ip_tables_names")


def admit() -> bool:
    """Add our rule where it is missing. In `DOCKER-USER` it comes after the operator's rules, so
    that they guard published ports as before.

    Return whether the engine has rules in iptables. Raises `OSError`.
    """
    has_engine = False
    for program, lines in _listings():
        has_engine |= "-N DOCKER" in lines
        forward = _USERS if f"-A FORWARD -j {_USERS}" in lines else "FORWARD"
        for chain in ("INPUT", forward):
            rules = [line for line in lines if line.startswith(f"-A {chain} ")]
            if _line(chain) not in rules:
                end = f"-A {chain} -j RETURN"
                before = [*rules, end].index(end) if chain == _USERS else 0
                programs.run(program, "-w", "-I", chain, str(before + 1), *_RULE)
        if forward == _USERS and _line("FORWARD") in lines:
            programs.run(program, "-w", "-D", "FORWARD", *_RULE)
    return has_engine


def withdraw() -> None:
    """Remove our rules. Raises `OSError`."""
    for program, lines in _listings():
        for chain in ("INPUT", "FORWARD", _USERS):
            if _line(chain) in lines:
                programs.run(program, "-w", "-D", chain, *_RULE)


def _line(chain: str) -> str:
    return " ".join(("-A", chain, *_RULE))


def _listings() -> Iterator[tuple[str, list[str]]]:
    """Yield each variant of iptables that may have rules on this host, with its rules."""
    variants = ["iptables-nft" if programs.find("iptables-nft") else "iptables"]
    if _LEGACY_TABLES.exists() and "filter" in _LEGACY_TABLES.read_text():
        variants.append("iptables-legacy")
    for program in filter(programs.find, variants):
        yield program, programs.run(program, "-w", "-S").splitlines()
