"""Remember how this user reaches the hosts of a cluster with ssh."""

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path

from attrs import Factory, evolve, frozen

from meshswarm.actions.hosts.shell import over_ssh
from meshswarm.actions.user_folders import hosts_folder
from meshswarm.errors import Corrupt, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file

_CONNECT_S = 3.0

_IMPATIENT = "-oConnectTimeout=20"
"""A host that is down must not keep the user from the others for long."""


@frozen(kw_only=True)
class KnownHosts:
    """The content of a cluster's file."""

    hosts: Mapping[str, str] = Factory(dict)
    """The destinations for ssh, by the names of the nodes."""
    ssh_config: str = ""
    needs_tunnel: bool = False
    """Whether this machine reaches the managers only through ssh."""
    first: str = ""
    """The node whose host is tried first for the tunnel."""

    @property
    def config(self) -> Path | None:
        """Return the file that ssh reads in place of the user's config."""
        return Path(self.ssh_config) if self.ssh_config else None


def load(cluster_id: str) -> KnownHosts:
    """Return the known hosts of this cluster, which may be none."""
    file = hosts_folder() / cluster_id
    try:
        return codec.decode(file.read_bytes(), KnownHosts, lenient=True)
    except FileNotFoundError:
        return KnownHosts()
    except (OSError, codec.Undecodable) as error:
        raise Corrupt(
            f"the list of hosts cannot be read: {error}",
            where=str(file),
            hint="remove the file, and name the hosts at the next `meshswarm cluster upgrade`",
        ) from error


def save(cluster_id: str, known: KnownHosts) -> None:
    """Replace the known hosts of this cluster."""
    try:
        hosts_folder().mkdir(parents=True, exist_ok=True)
        replace_file(hosts_folder() / cluster_id, codec.encode(known))
    except OSError as error:
        where = str(hosts_folder())
        raise MeshswarmError(f"cannot write: {error.strerror}", where=where) from error


def is_reached(addresses: Iterable[str]) -> bool:
    """Return whether this machine can connect to each `HOST:PORT`."""
    try:
        for address in addresses:
            host, _, port = address.rpartition(":")
            socket.create_connection((host.strip("[]"), int(port)), _CONNECT_S).close()
    except OSError:
        return False
    return True


@contextmanager
def route_to(cluster_id: str) -> Iterator[Callable[[str], str]]:
    """Yield a function that turns the address of a manager into one that this machine reaches.

    If that takes a tunnel, it leads through the first host that ssh reaches.
    """
    known = load(cluster_id)
    if not known.needs_tunnel:
        yield str
        return
    failures: list[str] = []
    for name, destination in sorted(known.hosts.items(), key=lambda pair: pair[0] != known.first):
        with ExitStack() as stack:
            shell = stack.enter_context(over_ssh(destination, known.config, _IMPATIENT))
            try:
                shell.run("true", "log in")
            except MeshswarmError as error:
                failures += [f"{destination}: {line}" for line in error.details[-1:]]
                continue
            if failures:  # the next command begins with this host
                save(cluster_id, evolve(known, first=name))
            yield shell.forward
            return
    raise Unavailable("ssh reaches no host of the cluster", details=failures)
