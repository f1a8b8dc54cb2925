"""Reset the TCP connections that lead to a dead end, also those that only wait. All calls block.

A client in this network namespace has its socket closed from outside (`ss --kill`). Any other
client gets a stray ACK in the server's name. It answers that with an ACK of its own (RFC 9293,
3.10.7.4), and this host, which has forgotten the connection, replies with a reset.
"""

import re
import socket
import struct
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meshswarm.agent.network import programs

AT_ONCE = 100
"""How many sockets one call of `ss` names."""

_FLOW = re.compile(r"^tcp .*?src=(\S+) dst=(\S+) sport=(\d+) dport=(\d+)", re.MULTILINE)
_ACK = 0x10


class Flow(NamedTuple):
    """A connection as its client sees it."""

    client: str
    server: str
    client_port: str
    server_port: str


def reset(address: str, port: int | None = None) -> None:
    """Reset the connections of this namespace that are led to the address. Raises `OSError`."""
    if not programs.find("conntrack"):
        raise OSError("install conntrack (`apt install conntrack`)")
    flows = _forget("ESTABLISHED", address, port)
    forget_attempts(address, port)
    own = {client for client in {flow.client for flow in flows} if _is_own(client)}
    local = [flow for flow in flows if flow.client in own]
    for at in range(0, len(local), AT_ONCE):
        sockets = (
            f"( src {flow.client}:{flow.client_port} and dst {flow.server}:{flow.server_port} )"
            for flow in local[at : at + AT_ONCE]
        )
        programs.run("ss", "--kill", "--tcp", "--numeric", " or ".join(sockets))
    for flow in flows if port else ():  # local ones too, since not all kernels can close sockets
        with suppress(OSError):  # the address has left this host, or the client has no route
            _send_ack(flow)


def attempted() -> set[str]:
    """Return the addresses to which unanswered connections are led. Raises `OSError`."""
    count = Path("/proc/sys/net/netfilter/nf_conntrack_count")
    if not int(count.read_text()) or not programs.find("conntrack"):
        return set()
    listed = programs.run("conntrack", "-L", "-p", "tcp", "--state", "SYN_SENT")
    return set(re.findall(r"src=.* src=(\S+)", listed))


def forget_attempts(address: str, port: int | None = None) -> None:
    """Forget the unanswered connections that are led to the address. Raises `OSError`.

    Their next SYN then gets another target. Otherwise every later connection from the same source
    port would go the old way too, and keep the kernel's entry alive.
    """
    if programs.find("conntrack"):
        _forget("SYN_SENT", address, port)


def _forget(state: str, address: str, port: int | None) -> list[Flow]:
    chosen = ("--reply-src", address, *(("--reply-port-src", str(port)) if port else ()))
    command = ("conntrack", "-D", "-p", "tcp", "--state", state, *chosen)
    return [
        Flow(*fields) for fields in _FLOW.findall(programs.run(*command, fine=(0, 1)))
    ]  # 1: none


def _is_own(address: str) -> bool:
    with socket.socket(type=socket.SOCK_DGRAM) as trial:
        return not trial.connect_ex((address, 9)) and trial.getsockname()[0] == address


def _send_ack(flow: Flow) -> None:
    ports = int(flow.server_port), int(flow.client_port)
    header = struct.pack("!HHIIBBH", *ports, 0, 0, 5 << 4, _ACK, 1_024)
    addresses = socket.inet_aton(flow.server) + socket.inet_aton(flow.client)
    words = struct.unpack("!12H", addresses + header)
    checksum = -(sum(words) + socket.IPPROTO_TCP + len(header) + 4) % 0xFFFF  # RFC 1071
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        raw.setblocking(False)
        raw.bind((flow.server, 0))
        raw.sendto(header + struct.pack("!HH", checksum, 0), (flow.client, 0))


def peers_of(pid: int) -> set[str]:
    """Return the IPv4 addresses to which a process's namespace has open connections."""
    found = set()
    for table in ("tcp", "tcp6"):
        with suppress(OSError):  # the container has ended, or the kernel has no IPv6
            text = Path(f"/proc/{pid}/net/{table}").read_text()
            found.update(re.findall(r"([0-9A-F]{8}):[0-9A-F]{4} 01 ", text))
    return {socket.inet_ntoa(struct.pack("=I", int(path, 16))) for path in found}
