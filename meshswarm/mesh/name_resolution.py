"""Resolve the host names of peers.

libzmq resolves names in its only I/O thread, so a silent name server would stop the traffic to
every peer. That is why each host name is looked up here, in a thread of its own, and libzmq only
gets numeric addresses. The last known addresses stay in use until a lookup returns others.
"""

import asyncio
import logging
import os
import socket
import tempfile
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

from attrs import define, field, frozen

from meshswarm.pacing.waiting import wait_at_most

logger = logging.getLogger(__name__)

LOOK_UP_AGAIN_S = 2.0
"""Time between two lookups of a name whose host is not connected."""

NAMES_MAX = 1024
"""How many names the file keeps; beyond that the oldest are dropped."""


@frozen
class LookupResult:
    """The result of a lookup: numeric addresses, or the reason why there are none."""

    addresses: tuple[str, ...] = ()
    error: str = ""


def look_up(host: str) -> LookupResult:
    """Return the addresses of `host`, IPv4 first. Blocks until the system's resolver gives up."""
    try:
        infos = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError) as error:
        return LookupResult(error=getattr(error, "strerror", None) or str(error))
    addresses = dict.fromkeys(str(info[4][0]) for info in infos)
    return LookupResult(tuple(sorted(addresses, key=_is_ipv6)))


@define(eq=False)
class Host:
    """The known addresses of one host. The first one is dialed next."""

    addresses: list[str] = field(factory=list)
    asked_at: float | None = None
    """The loop's time of the last lookup."""
    is_asking: bool = False
    error: str = ""
    """Why the last lookup gave no address."""
    is_answered: asyncio.Event = field(factory=asyncio.Event)
    """Set after the first lookup."""

    def answered(self, found: Sequence[str]) -> None:
        """Take the result of a lookup: new addresses first, then the known ones in their present
        order."""
        new = [address for address in found if address not in self.addresses]
        self.addresses = new + [address for address in self.addresses if address in found]

    def worked(self, address: str) -> None:
        """Dial this address first from now on."""
        if address in self.addresses:
            self.addresses.remove(address)
            self.addresses.insert(0, address)

    def failed(self, address: str) -> None:
        """Dial the other addresses before this one."""
        if address in self.addresses:
            self.addresses.remove(address)
            self.addresses.append(address)


class NameResolver:
    """The addresses of all peers that are given by host name.

    `on_answer` is called on the loop after each lookup that found addresses. `file` keeps the
    addresses, so that the node can start again while the name server is silent.
    """

    def __init__(
        self,
        on_answer: Callable[[], None],
        file: Path | None = None,
        look_up: Callable[[str], LookupResult] = look_up,
    ) -> None:
        self._on_answer = on_answer
        self._look_up = look_up
        self._remembered = AddressCache(file)
        self._hosts: dict[str, Host] = {}

    def numeric(self, address: str) -> str | None:
        """Return `address` ("host:port") with a numeric host, or None while none is known."""
        host, port = _split(address)
        if _is_numeric(host):
            return address
        known = self._host(host).addresses
        return _joined(known[0], port) if known else None

    async def resolved(self, address: str, timeout_s: float) -> str | None:
        """Like `numeric`, but wait for the first lookup, at most `timeout_s` seconds."""
        if (numeric := self.numeric(address)) is not None:
            return numeric
        await wait_at_most(timeout_s, self._hosts[_split(address)[0]].is_answered.wait())
        return self.numeric(address)

    def is_known(self, address: str, dialed: str | None) -> bool:
        """Return whether `dialed` is still one of the numeric addresses of `address`."""
        host, port = _split(address)
        if _is_numeric(host):
            return dialed == address
        return dialed in [_joined(known, port) for known in self._host(host).addresses]

    def worked(self, address: str, dialed: str) -> None:
        """Note that the peer answered at `dialed`."""
        host, _ = _split(address)
        if not _is_numeric(host):
            self._host(host).worked(_split(dialed)[0])

    def failed(self, address: str, dialed: str) -> None:
        """Note that the peer does not answer at `dialed`, and look its name up again."""
        host, _ = _split(address)
        if not _is_numeric(host):
            self._host(host).failed(_split(dialed)[0])
            self.refresh(address)

    def trouble(self, address: str) -> str:
        """Return why `numeric` returns None, in words for users."""
        host, _ = _split(address)
        reason = self._host(host).error or "the name server has not answered yet"
        return f"the name `{host}` does not resolve: {reason}"

    def refresh(self, address: str) -> None:
        """Look the name up again, unless a lookup is under way or was made recently."""
        name, _ = _split(address)
        if not _is_numeric(name):
            self._look_up_again(name, self._host(name))

    def _host(self, name: str) -> Host:
        host = self._hosts.get(name)
        if host is None:
            host = self._hosts[name] = Host(list(self._remembered.addresses(name)))
            self._look_up_again(name, host)
        return host

    def _look_up_again(self, name: str, host: Host) -> None:
        loop = asyncio.get_running_loop()
        is_recent = host.asked_at is not None and loop.time() - host.asked_at < LOOK_UP_AGAIN_S
        if host.is_asking or is_recent:
            return
        host.is_asking, host.asked_at = True, loop.time()
        # A daemon thread: a lookup that hangs must not keep the process from ending.
        threading.Thread(
            target=self._look_up_in_thread, args=(name, loop), name=f"look up {name}", daemon=True
        ).start()

    def _look_up_in_thread(self, name: str, loop: asyncio.AbstractEventLoop) -> None:
        """Look up one name, and pass the result to the event loop.

        It runs in a thread of its own, because the system's resolver blocks.
        """
        found = self._look_up(name)
        try:
            loop.call_soon_threadsafe(self._answered, name, found)
        except RuntimeError:  # The loop is closed, so nobody needs the answer.
            return
        if found.addresses:
            self._remembered.put(name, found.addresses)

    def _answered(self, name: str, found: LookupResult) -> None:
        host = self._hosts[name]
        host.is_asking = False
        host.is_answered.set()
        if found.error and found.error != host.error:
            logger.warning("mesh name=%s does not resolve: %s", name, found.error)
        host.error = found.error
        if found.addresses:
            host.answered(found.addresses)
            self._on_answer()


def _split(address: str) -> tuple[str, str]:
    host, _, port = address.rpartition(":")
    return host.strip("[]"), port


def _joined(host: str, port: str) -> str:
    return f"[{host}]:{port}" if _is_ipv6(host) else f"{host}:{port}"


def _is_ipv6(host: str) -> bool:
    return ":" in host


def _is_numeric(host: str) -> bool:
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


# Wrong addresses do no harm: a peer is identified by its key, wherever it answers.
class AddressCache:
    """The addresses of each name, one line per name: `NAME ADDRESS ...`. Without a `file` nothing
    is kept."""

    def __init__(self, file: Path | None) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._known = _read(file) if file is not None else {}

    def addresses(self, name: str) -> Sequence[str]:
        """Return the addresses that `name` had when it was last looked up."""
        return self._known.get(name, ())

    def put(self, name: str, addresses: tuple[str, ...]) -> None:
        """Keep the addresses of `name`. This runs in the threads of lookups, since disks may
        hang."""
        with self._lock:
            if self._file is None or set(self._known.get(name, ())) == set(addresses):
                return
            self._known.pop(name, None)
            self._known[name] = addresses
            while len(self._known) > NAMES_MAX:
                del self._known[next(iter(self._known))]
            try:
                _write(self._file, self._known)
            except OSError as error:
                logger.debug("addresses are not kept file=%s: %s", self._file, error)


def _read(file: Path) -> dict[str, tuple[str, ...]]:
    """Read the file, and skip damaged lines."""
    try:
        lines = file.read_text(encoding="utf-8", errors="replace").splitlines()
    except OSError:
        return {}
    known: dict[str, tuple[str, ...]] = {}
    for line in lines[:NAMES_MAX]:
        name, *addresses = line.split() or [""]
        with suppress(ValueError):
            known[name] = tuple(str(ip_address(address)) for address in addresses)
    return known


def _write(file: Path, known: dict[str, tuple[str, ...]]) -> None:
    text = "".join(f"{name} {' '.join(addresses)}\n" for name, addresses in known.items())
    file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    descriptor, path = tempfile.mkstemp(dir=file.parent, prefix=f".{file.name}.")
    try:
        with os.fdopen(descriptor, "w", encoding="utf-8") as new:
            new.write(text)
        os.replace(path, file)
    except OSError:
        with suppress(OSError):
            os.unlink(path)
        raise
