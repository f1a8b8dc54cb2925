"""Write the files of a new cluster: settings and a key for each node, and a client context.

`config init` and `dev` both use this module, so a test cluster is configured like any other.
"""

import secrets
from collections import Counter
from collections.abc import Sequence
from ipaddress import ip_address
from pathlib import Path

from attrs import frozen

from meshswarm.contexts.named import context_text, toml_section
from meshswarm.errors import Conflict, Invalid, MeshswarmError
from meshswarm.ids import ClusterId, digest_id
from meshswarm.mesh import keys
from meshswarm.model.node import NodeRole
from meshswarm.model.service import RuntimeKind
from meshswarm.settings import ClientRow, ClusterSection, ManagerRow, PeerRow

CLIENT_NAME = "client"


@frozen(kw_only=True)
class NewNode:
    """A node whose files are to be written. Paths in its settings are relative to the file."""

    name: str
    config: Path
    key: Path
    address: str = ""
    """`HOST:PORT` at which the other nodes reach this one, or empty for a worker."""
    data_dir: str | None = None
    """None means the default of the settings."""
    expects_data: bool = False
    standby_by_default: bool = False
    runtimes: tuple[RuntimeKind, ...] | None = None
    is_witness: bool = False

    @property
    def role(self) -> NodeRole:
        """Return the role: nodes with an address are managers."""
        return NodeRole.MANAGER if self.address else NodeRole.WORKER


def nodes_on_hosts(
    out: Path, managers: Sequence[tuple[str, str]], workers: Sequence[str]
) -> list[NewNode]:
    """Return the nodes for `config init`, with `NAME.toml` and `NAME.key` in one folder.

    Managers on the same host get data directories of their own beside their settings.
    """
    hosts = Counter(host_of(address) for _, address in managers)
    named = [*managers, *((name, "") for name in workers)]
    return [
        NewNode(
            name=name,
            address=address,
            config=out / f"{name}.toml",
            key=out / f"{name}.key",
            data_dir=f"{name}.data" if hosts[host_of(address)] > 1 else None,
            standby_by_default=bool(address),
        )
        for name, address in named
    ]


def write_cluster(
    nodes: Sequence[NewNode], *, name: str, client: Path, client_key: Path, force: bool = False
) -> list[Path]:
    """Write the files of a new cluster with new keys, and return their paths.

    :raises Invalid: if a name or address is not valid, or used twice.
    :raises Conflict: if a file exists already and `force` is not set.
    :raises MeshswarmError: if a file cannot be written.
    """
    pairs = [keys.generate() for _ in nodes]
    own = keys.generate()
    peers = [checked_peer(node, pair.public) for node, pair in zip(nodes, pairs, strict=True)]
    _refuse_repetitions(peers)
    files = [file for node in nodes for file in (node.config, node.key)] + [client, client_key]
    cluster = _new_cluster(name)
    _clear_files(files, force=force)
    clients = [ClientRow(name=CLIENT_NAME, public_key=own.public)]
    for node, pair in zip(nodes, pairs, strict=True):
        _write(node.config, _node_text(node, cluster, peers, clients))
        keys.save(pair, node.key)
    managers = [
        ManagerRow(name=peer.name, address=peer.address, public_key=peer.public_key)
        for peer in peers
        if peer.role is NodeRole.MANAGER
    ]
    _write(client, context_text(cluster, CLIENT_NAME, client_key.name, managers))
    keys.save(own, client_key)
    return files


def _new_cluster(name: str) -> ClusterSection:
    cluster_id = ClusterId(digest_id("cluster", secrets.token_bytes(16)))
    try:
        return ClusterSection(id=cluster_id, name=name)
    except ValueError as error:
        raise Invalid(
            f"the name of the cluster is not valid: {error}", hint="meshswarm config init --help"
        ) from error


def write_node(node: NewNode, cluster: ClusterSection, peers: Sequence[PeerRow]) -> None:
    """Write the settings of a node that has joined a cluster. Its key exists already.

    :raises MeshswarmError: if the file cannot be written.
    """
    _write(node.config, _node_text(node, cluster, peers, []))


def checked_peer(node: NewNode, public_key: bytes) -> PeerRow:
    """Return the node as a peer. Raises `Invalid` if its name or address is not valid."""
    try:
        return PeerRow(name=node.name, address=node.address, role=node.role, public_key=public_key)
    except ValueError as error:
        raise Invalid(
            f"node {node.name!r}: {error}",
            hint="a manager is NAME=HOST:PORT, such as n1=10.0.0.1:4747",
        ) from error


def _refuse_repetitions(peers: Sequence[PeerRow]) -> None:
    names = Counter([CLIENT_NAME, *(peer.name for peer in peers)])
    addresses = Counter(peer.address for peer in peers if peer.address)
    twice = [text for table in (names, addresses) for text, times in table.items() if times > 1]
    if twice:
        raise Invalid(
            f"used twice: {', '.join(twice)}",
            hint=f"each node needs a name and an address of its own; {CLIENT_NAME!r} is taken",
        )


def refuse_present(files: Sequence[Path], hint: str) -> None:
    """Raise `Conflict` with this hint if one of these files exists."""
    present = [str(file) for file in files if file.exists()]
    if present:
        raise Conflict(
            "these files exist already, and overwriting a key would lose it",
            details=present,
            hint=hint,
        )


def _clear_files(files: Sequence[Path], *, force: bool) -> None:
    if not force:
        refuse_present(files, "choose another --out, or add --force to begin a new cluster")
    try:
        for file in files:
            file.parent.mkdir(parents=True, exist_ok=True)
            file.unlink(missing_ok=True)
    except OSError as error:
        where = str(error.filename)
        raise MeshswarmError(f"cannot write here: {error.strerror}", where=where) from error


def _node_text(
    node: NewNode, cluster: ClusterSection, peers: Sequence[PeerRow], clients: Sequence[ClientRow]
) -> str:
    about: dict[str, object] = {"name": node.name}
    if node.data_dir is not None:
        about["data_dir"] = node.data_dir
    if node.expects_data:
        about["expects_data"] = True
    if node.standby_by_default:
        about["standby_by_default"] = True
    if node.is_witness:
        about["witness"] = True
    mesh: dict[str, object] = {"key_file": node.key.name}
    if node.address:
        mesh["listen"] = listen_address(node.address)
    parts = [
        f"# The settings of node {node.name}. All other settings have their defaults.\n",
        toml_section("cluster", {"id": cluster.id, "name": cluster.name}),
        toml_section("node", about),
        toml_section("mesh", mesh),
    ]
    if node.runtimes is not None:
        parts.append(toml_section("agent", {"runtimes": [kind.value for kind in node.runtimes]}))
    for peer in peers:
        row = {
            "name": peer.name,
            "role": peer.role.value,
            "address": peer.address,
            "public_key": peer.public_key.decode(),
        }
        parts.append(toml_section("[peers]", row))
    for client in clients:
        row = {"name": client.name, "public_key": client.public_key.decode()}
        parts.append(toml_section("[clients]", row))
    return "\n".join(parts)


def listen_address(address: str) -> str:
    """Return the address on which a node listens if others reach it at `address`.

    That is all interfaces, or the loopback address itself. A host name may have IPv6 addresses.
    """
    host, _, port = address.rpartition(":")
    if _is_loopback(host):
        return address
    try:
        is_ipv4 = ip_address(host.strip("[]")).version == 4
    except ValueError:
        is_ipv4 = False
    return f"0.0.0.0:{port}" if is_ipv4 else f"*:{port}"


def host_of(address: str) -> str:
    """Return the host of the address. All loopback addresses belong to this host."""
    host = address.rpartition(":")[0]
    return "localhost" if _is_loopback(host) else host


def _is_loopback(host: str) -> bool:
    try:
        return ip_address(host.strip("[]")).is_loopback
    except ValueError:
        return host == "localhost"


def _write(file: Path, text: str) -> None:
    try:
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(file)) from error
