"""`meshswarm cluster init` and `meshswarm node join`: make this host a member of a cluster."""

import os
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.cli.nodes.new_node import (
    Address,
    Config,
    DataDir,
    NodeName,
    NoStandby,
    NoStart,
    Place,
    Runtimes,
    Witness,
    add_first_tokens,
    address_of,
    place_of,
    refuse_beside_witness,
    start_here,
    write_first,
)
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.cluster.members.join_token import token_in
from meshswarm.contexts.new_cluster import write_node
from meshswarm.errors import Conflict, Denied, KeyRefused, MeshswarmError
from meshswarm.formats.pasted_line import JOIN_TOKEN
from meshswarm.model.roster import JoinAnswer
from meshswarm.node import joining
from meshswarm.settings import ClusterSection, PeerRow, load_settings
lazy from meshswarm.node.start import RosterFile, StoredRoster, addresses_of, start_of

PATIENCE_S = 15.0
"""How long `node join` tries to reach the managers."""


def init(
    cluster: Annotated[
        str, typer.Option("--cluster", metavar="NAME", help="The name of the new cluster.")
    ] = "meshswarm",
    name: NodeName = None,
    address: Address = None,
    runtime: Runtimes = None,
    config: Config = None,
    data_dir: DataDir = None,
    no_start: NoStart = False,
    no_standby: NoStandby = False,
) -> None:
    """Begin a cluster on this host, and print how other hosts join it.

    The node runs as a systemd service if root begins the cluster, and otherwise in this terminal.

    Example: `meshswarm cluster init`
    """
    place = place_of(name, config, data_dir, runtime)
    _refuse_second_node(place)
    address = address_of(address, must_be_free=not no_start)
    written = write_first(place, address, cluster, standby=not no_standby)
    try:
        add_first_tokens(place, address, cluster)
    except BaseException:
        for file in written:
            file.unlink(missing_ok=True)
        raise
    start_here(place.config, no_start=no_start)


def join(
    token: Annotated[
        str,
        typer.Argument(
            metavar="TOKEN",
            help="The line that `cluster init` or `cluster token create` has printed; `-` reads it "
            "from standard input.",
        ),
    ],
    name: NodeName = None,
    address: Address = None,
    runtime: Runtimes = None,
    config: Config = None,
    data_dir: DataDir = None,
    no_start: NoStart = False,
    witness: Witness = False,
) -> None:
    """Add this host to a cluster, and run its node.

    The node runs as a systemd service if root adds the host, and otherwise in this terminal.

    Example: `meshswarm node join msj1-AAAA...`
    """
    if witness:
        refuse_beside_witness(runtime=runtime)
    place = evolve(place_of(name, config, data_dir, runtime), is_witness=witness)
    asked = token_in(payload_of(token, JOIN_TOKEN))
    _refuse_second_node(place)
    is_old_key = place.key.exists()
    pair = joining.own_keys(place.key)
    managers = [peer.address or "" for peer in asked.managers]
    address = address_of(address, managers, must_be_free=not no_start)
    try:
        answer = joining.ask_to_join(
            asked, pair, place.name, address, PATIENCE_S, is_witness=witness
        )
    except Denied as error:
        if not is_old_key or not isinstance(error.__cause__, KeyRefused):
            raise
        raise Denied(
            f"{error.message}; or this host was removed from the cluster, and still has its old "
            "key",
            where=str(place.key),
            hint="delete that key if the host was removed before; `meshswarm cluster token create` "
            "prints a new token",
        ) from error
    try:
        write_member(place, pair.public, address, answer)
    except BaseException:  # the next attempt joins with the same key
        place.config.unlink(missing_ok=True)
        raise
    role = "witness" if witness else answer.roster.role.value
    say(f"{place.name} is a {role} of the cluster {answer.cluster_name} now.")
    if witness and sum(manager.public_key != pair.public for manager in answer.roster.managers) < 2:
        say("It helps only once two servers are managers: `meshswarm node promote NAME`")
    start_here(place.config, no_start=no_start)


def _refuse_second_node(place: Place) -> None:
    """Raise `Conflict` if these settings belong to a node already."""
    if place.config.exists():
        settings = load_settings(place.config, os.environ)
        start_of(settings, RosterFile(settings.node.data_dir).load())  # a removed node says so
        raise Conflict(
            "this host has a node already",
            where=str(place.config),
            hint=f"`meshswarm node start --config {place.config}` starts it; another node on this "
            "host needs another --config, --data-dir and --address",
        )


def write_member(place: Place, public_key: bytes, address: str, answer: JoinAnswer) -> None:
    """Write the settings of a node that has joined, and the managers that it knows.

    :raises MeshswarmError: if a file cannot be written.
    """
    roster = answer.roster
    own = PeerRow(name=place.name, public_key=public_key, address=address, role=roster.role)
    managers = [
        PeerRow(name=manager.name, public_key=manager.public_key, address=manager.address)
        for manager in roster.managers
        if manager.public_key != public_key
    ]
    cluster = ClusterSection(id=answer.cluster_id, name=answer.cluster_name)
    write_node(place.node(address), cluster, [own, *managers])
    settings = load_settings(place.config, {})
    directory = settings.node.data_dir
    try:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        RosterFile(directory).save(StoredRoster(roster=roster, addresses=addresses_of(settings)))
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(directory)) from error
