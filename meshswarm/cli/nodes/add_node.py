"""`meshswarm config add-node`: write the files of one more node, and let it into the cluster."""

from pathlib import Path
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.nodes.members import add_member
from meshswarm.cli.contexts.connection import ask, cluster_used
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import options_of
from meshswarm.client import Client
from meshswarm.contexts.new_cluster import (
    NewNode,
    checked_peer,
    host_of,
    refuse_present,
    write_node,
)
from meshswarm.mesh import keys
from meshswarm.mesh.keys import KeyPair
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.settings import ClusterSection, PeerRow
from meshswarm.store.topics.members import NewMember


def add_node(
    ctx: typer.Context,
    node: Annotated[
        str,
        typer.Argument(
            metavar="NAME[=HOST:PORT]",
            help="The name of a worker; or that of a manager, and the address at which the other "
            "nodes reach it.",
        ),
    ],
    out: Annotated[
        Path, typer.Option("--out", help="The folder for the new files.", metavar="DIR")
    ] = Path(),
) -> None:
    """Add a node with files: write its settings and key.

    The present cluster knows the node from then on. Copy both files to its host, and start it
    there. Without files, `meshswarm node join TOKEN` does all of this on the host itself.

    Example: `meshswarm config add-node n4=10.0.0.4:4747 --out conf`
    """
    name, _, address = node.partition("=")
    new = NewNode(name=name, address=address, config=out / f"{name}.toml", key=out / f"{name}.key")
    options = options_of(ctx, None)
    pair = keys.generate()
    checked_peer(new, pair.public)
    refuse_present([new.config, new.key], "choose another --out, or another name")
    cluster = cluster_used(options)
    ask(options, lambda client: _add(client, cluster, new, pair))
    print(new.config)
    print(new.key)
    say("")
    say(f"Next, copy both files to the host of {name}, and run there")
    say(f"  meshswarm node start --config {new.config.name}")


async def _add(client: Client, cluster: ClusterSection, new: NewNode, pair: KeyPair) -> None:
    """Write the files, then add the node to the cluster; remove the files if it is refused."""

    managers = [
        PeerRow(name=one.name, public_key=one.public_key, address=one.address)
        for one in await client.managers()
    ]
    if new.address and host_of(new.address) in {host_of(one.address) for one in managers}:
        new = evolve(new, data_dir=f"{new.name}.data")
    # A new manager starts as a worker, and gets its role from the others with all that it needs.
    own = PeerRow(name=new.name, public_key=pair.public, address=new.address, role=NodeRole.WORKER)
    member = NewMember(
        id=pair.id,
        name=new.name,
        role=MemberRole(new.role.value),
        public_key=pair.public,
        address=new.address,
    )
    new.config.parent.mkdir(parents=True, exist_ok=True)
    keys.save(pair, new.key)
    try:
        write_node(new, cluster, [own, *managers])
        await add_member(client, member)
    except BaseException:
        new.config.unlink(missing_ok=True)
        new.key.unlink(missing_ok=True)
        raise
