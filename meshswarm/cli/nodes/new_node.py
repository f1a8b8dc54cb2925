"""Prepare and start a new node on this host: its name, places, address and first files."""

import errno
import os
import shlex
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Annotated

import typer
from attrs import evolve, frozen

from meshswarm.actions.hosts.layout import example_text, own_program, unit_text
from meshswarm.cli.nodes import node_home
from meshswarm.cli.terminal.messages import say
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.cluster.members.joining import save
from meshswarm.contexts.files import SYSTEM_CONTEXT, user_context
from meshswarm.contexts.new_cluster import NewNode, listen_address, write_cluster
from meshswarm.errors import Conflict, Invalid, MeshswarmError
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.node import NodeRole
from meshswarm.model.service import RuntimeKind
from meshswarm.settings import load_settings
lazy from meshswarm.node.lifecycle import run

FIRST_TOKENS_S = 86_400.0
"""How long the tokens of a new cluster are valid."""

PORT_MAX = 65_535

NodeName = Annotated[
    str | None,
    typer.Option(
        "--name", metavar="NAME", help="The name of this node.", show_default="the host's name"
    ),
]
Address = Annotated[
    str | None,
    typer.Option(
        "--address",
        metavar="HOST[:PORT]",
        help="The address at which the other nodes reach this one.",
        show_default="found out, with port 4747",
    ),
]
Config = Annotated[
    Path | None,
    typer.Option(
        "--config",
        "-c",
        metavar="FILE",
        help="Write the settings to this file, and the key beside it.",
        show_default="node.toml in /etc/meshswarm, or in the user's own folder",
    ),
]
DataDir = Annotated[
    Path | None,
    typer.Option(
        "--data-dir",
        metavar="DIR",
        help="The data directory.",
        show_default="/var/lib/meshswarm, or a folder of the user",
    ),
]
Runtimes = Annotated[
    list[str] | None,
    typer.Option(
        "--runtime",
        metavar="KIND",
        help="`docker`, or `process` for plain processes. Repeat the option for both.",
        show_default="docker",
    ),
]
Witness = Annotated[
    bool,
    typer.Option(
        "--witness", help="Make the host a manager that only votes, without Docker and tasks."
    ),
]
NoStandby = Annotated[
    bool, typer.Option("--no-standby", help="Give new stacks a standby only if their files ask.")
]
NoStart = Annotated[
    bool, typer.Option("--no-start", help="Only write the files, and do not start the node.")
]


@frozen(kw_only=True)
class Place:
    """The names and places of a new node on this host."""

    name: str
    config: Path
    data_dir: str | None
    runtimes: tuple[str, ...]
    is_witness: bool = False

    @property
    def key(self) -> Path:
        """Return the path of the node's key file."""
        return self.config.with_suffix(".key")

    @property
    def client(self) -> Path:
        """Return the path of the client context that belongs to the first node of a cluster."""
        return self.config.with_name("client.toml")

    def node(self, address: str) -> NewNode:
        """Return the node whose files are to be written here."""
        runtimes = tuple(RuntimeKind(kind) for kind in self.runtimes)
        return NewNode(
            name=self.name,
            config=self.config,
            key=self.key,
            address=address,
            data_dir=self.data_dir,
            runtimes=() if self.is_witness else runtimes or None,
            is_witness=self.is_witness,
        )


def place_of(
    name: str | None, config: Path | None, data_dir: Path | None, runtimes: Sequence[str] | None
) -> Place:
    """Return the place of a new node, with this host's defaults."""
    node_home.require_linux()
    own = node_home.data_dir()
    return Place(
        name=name or socket.gethostname().partition(".")[0],
        config=config or node_home.folder() / "node.toml",
        data_dir=str(data_dir.absolute()) if data_dir is not None else own,
        runtimes=checked_runtimes(runtimes),
    )


def checked_runtimes(runtimes: Sequence[str] | None) -> tuple[str, ...]:
    """Return the values of `--runtime`, or raise a usage error."""
    kinds = [kind.value for kind in RuntimeKind]
    for runtime in runtimes or ():
        if runtime not in kinds:  # refused before a cluster lets this host in
            known = " or ".join(f"`{kind}`" for kind in kinds)
            raise typer.BadParameter(f"{runtime!r} is not {known}", param_hint="--runtime")
    return tuple(runtimes or ())


def refuse_beside_witness(*, runtime: object, docker: bool = False) -> None:
    """Raise a usage error if an option for tasks is given for a witness."""
    if runtime or docker:
        option = "--runtime" if runtime else "--docker"
        raise typer.BadParameter("a witness runs no tasks", param_hint=option)


def address_of(address: str | None, towards: Sequence[str] = (), *, must_be_free: bool) -> str:
    """Return the new node's address with a port. Without an `address`, find the one that others
    can reach.

    `towards` are the addresses of the other nodes.

    :raises Invalid: if this host has no such address.
    :raises Conflict: if the port `must_be_free`, and another process listens on it.
    """
    host = address or node_home.own_address(towards)
    if host is None:
        raise Invalid(
            "this host's address is not clear: it has no default route",
            hint="name it with --address HOST[:PORT]",
        )
    complete = _with_port(host, node_home.PORT)
    if must_be_free:
        _refuse_taken_port(complete)
    return complete


def _with_port(host: str, port: int) -> str:
    """Return the address with this port, unless it names one. An IPv6 address gets brackets."""
    has_port = host.rpartition(":")[2].isdigit() and not host.endswith("]") and host.count(":") == 1
    if has_port or "]:" in host:
        return host
    bare = host.strip("[]")
    return f"[{bare}]:{port}" if ":" in bare else f"{bare}:{port}"


def _refuse_taken_port(address: str) -> None:
    """Raise `Conflict` if another process listens on the port of this new node's address."""
    host, _, port = listen_address(address).rpartition(":")
    if not port.isdigit() or int(port) > PORT_MAX:
        return  # the address is checked together with the other settings
    family = socket.AF_INET6 if host.startswith("[") else socket.AF_INET
    try:
        socket.create_server((host.strip("[]*"), int(port)), family=family).close()
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise Conflict(
                f"TCP port {port} of this host is taken by another process",
                hint=f"`ss -ltnp 'sport = :{port}'` shows which one; --address HOST:PORT chooses "
                "another port",
            ) from error


def write_first(place: Place, address: str, cluster: str, *, standby: bool = False) -> list[Path]:
    """Write the settings and keys of a new cluster's first node and client. Returns the files.

    :raises Conflict: if one of them exists.
    """
    first = evolve(place.node(address), expects_data=True, standby_by_default=standby)
    key = place.client.with_suffix(".key")
    return write_cluster([first], name=cluster, client=place.client, client_key=key)


def _tell_context(client: Path) -> None:
    """Say how to use a client context that commands do not find by themselves."""
    file = client.absolute()
    if file not in (user_context().absolute(), SYSTEM_CONTEXT):
        say("")
        say("To let commands on this host use the cluster:")
        say(f"  meshswarm context use {shlex.quote(str(file))}")


def add_first_tokens(place: Place, address: str, cluster: str) -> None:
    """Keep tokens for the first start of a new cluster's first node, and print how to use them."""
    public_key = keys.load(place.key).public
    own = Peer(name=place.name, role=PeerRole.MANAGER, public_key=public_key, address=address)
    tokens = {role: TokenContent.new([own]) for role in NodeRole}
    save(
        load_settings(place.config, {}).node.data_dir,
        [token.command(role, lifetime_s=FIRST_TOKENS_S) for role, token in tokens.items()],
    )
    say(f"{place.name} is the first node of the cluster {cluster}, at {address}.")
    say("")
    say("To add a manager (three survive the loss of one), run on its host:")
    # The node may run on in this process, so a pipe or file would not get the lines unflushed.
    print(f"  meshswarm node join {tokens[NodeRole.MANAGER].line()}", flush=True)
    say("To add a worker:")
    print(f"  meshswarm node join {tokens[NodeRole.WORKER].line()}", flush=True)
    say("")
    say("Both lines are secrets, valid for a day. `meshswarm cluster token create` prints others.")
    _tell_context(place.client)


# --- the start, as a systemd service or in this terminal ------------------------------------------

SYSTEMD = Path("/run/systemd/system")
"""Exists while systemd manages the host (sd_booted(3))."""

UNIT = Path("/etc/systemd/system/meshswarm.service")


START_S = 120.0


def start_here(config: Path, *, no_start: bool) -> None:
    """Run the node with these settings, unless `no_start` is set.

    Without a service, this returns when the node ends.
    """
    command = f"meshswarm node start --config {shlex.quote(str(config))}"
    if no_start:
        say(f"Start the node with: {command}")
    elif SYSTEMD.is_dir() and os.geteuid() == 0:
        say("Starting the service meshswarm, which waits for the network and for Docker ...")
        start_service(config, UNIT)
        say("The node runs as the service meshswarm: `systemctl status meshswarm`")
    else:
        say(f"The node runs here until you press Ctrl-C. Later, start it with: {command}")
        raise SystemExit(run(load_settings(config, os.environ)))


def start_detached(config: Path, environment: Mapping[str, str]) -> None:
    """Start a manager so that it outlives this command, unless it runs. Return once it listens."""
    settings = load_settings(config, {})
    address, log = settings.me.address, settings.node.data_dir / "node.log"
    if _listens(address):
        return
    if SYSTEMD.is_dir() and os.geteuid() == 0:
        start_here(config, no_start=False)
        return
    command = [*own_program(), "node", "start", "--config", str(config.absolute())]
    files = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_OPEN, 1, log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    pid = os.posix_spawnp("setsid", ["setsid", *command], environment, file_actions=files)
    until_s = time.monotonic() + START_S
    while not _listens(address):
        if os.waitpid(pid, os.WNOHANG)[0] or time.monotonic() > until_s:
            last = log.read_text(errors="replace").splitlines()[-5:]
            raise MeshswarmError("the node has not started", where=str(log), details=last)
        time.sleep(0.1)
    say(f"The node runs as process {pid}, and logs to {log}.")
    say(f"After a reboot, start it with: meshswarm node start --config {shlex.quote(command[-1])}")


def _listens(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=2).close()
    except OSError:
        return False
    return True


def start_service(config: Path, unit: Path) -> None:
    """Install the unit, and start it now and at each boot.

    :raises MeshswarmError: if systemd refuses, or the unit cannot be written.
    """
    text = unit_text(example_text("meshswarm.service"), str(config.absolute()), own_program())
    try:
        unit.write_text(text, encoding="utf-8")
        for arguments in (["daemon-reload"], ["enable", "--now", unit.stem]):
            subprocess.run(["systemctl", *arguments], check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise MeshswarmError(
            f"systemd does not start the node: {error.stderr.strip()}",
            where=str(unit),
            hint=f"journalctl --unit {unit.stem}",
        ) from error
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(unit)) from error
