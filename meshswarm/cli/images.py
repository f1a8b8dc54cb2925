"""`meshswarm image push`, `ls` and `rm`."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.events import Accepted, Event, warning
from meshswarm.actions.images.scope import remove, scope_of
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.listing import list_command
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show_result
from meshswarm.client import Client
from meshswarm.features.images.holders import Holders, find_holders
from meshswarm.formats.wording import age
from meshswarm.model.image import Image, ImageName, megabytes, short
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.lookups.images import naming_of, pinned_digests, users_of
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.images.push import push_from_node, push_image
lazy from meshswarm.features.builds.agent.client_engine import use_docker_context

app = typer.Typer(no_args_is_help=True)


@app.callback()
def image() -> None:
    """Send images to the nodes without a registry."""


@app.command("push")
def push(
    ctx: typer.Context,
    names: Annotated[
        list[str], typer.Argument(metavar="IMAGE...", help="Images as `docker images` names them.")
    ],
    nodes: Annotated[
        list[str] | None,
        typer.Option(
            "--node",
            metavar="NODE",
            help="Send it to this node instead of all. Others fetch it when a task needs it.",
        ),
    ] = None,
    source: Annotated[
        str | None,
        typer.Option("--from", metavar="NODE", help="Take the image from this node's engine."),
    ] = None,
    stack: Annotated[
        str | None,
        typer.Option(help="Let the name mean this image only in this stack, instead of in all."),
    ] = None,
    detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Return once two nodes have the image.")
    ] = False,
    output: Output = None,
) -> None:
    """Send images from your engine to the nodes, and print their digests.

    Only missing layers travel, and an interrupted push goes on where it stopped. Later deploys run
    the pushed image under this name, and ask no registry for it.

    Example: `meshswarm image push app:1`
    """
    if source is None:
        use_docker_context()
    options, rows = options_of(ctx, output), []

    async def work(client: Client) -> None:
        view = await client.read(Table.NODES, Table.MEMBERS, Table.IMAGES)
        scope = scope_of(client, view, stack or "")
        wanted = [view.find_node(node, to_act=True).id for node in nodes or ()]
        send = partial(push_image, client)
        if source is not None:
            send = partial(push_from_node, client, view.find_node(source, to_act=True).id)
        for name in names:
            pushed = await send(
                name, stack=scope, nodes=wanted, wait_for_all=not detach, tell=say_notice
            )
            if not scope and (stacks := overruled(view, name, pushed.digest)):
                say_notice(
                    warning(
                        f"at the next deploy, this {name} also takes the place of the one that was "
                        f"built for {', '.join(stacks)}; `--stack` pushes for one stack"
                    )
                )
            rows.append({"name": name, "digest": pushed.digest})
            if not options.wants_document:
                print(pushed.digest, flush=True)

    ask(options, work)
    show_result(options, rows)


@app.command("ls")
@list_command(
    Table.IMAGES,
    Table.NODES,
    Table.SERVICES,
    Table.REVISIONS,
    Table.JOBS,
    Table.RUNS,
    Table.STACK_REVISIONS,
)
async def ls(client: Client, view: View) -> Listing:
    """List pushed and built images, and the services that use them.

    Example: `meshswarm image ls --filter state=current`
    """
    return images(view, now_ms(), await find_holders(view, client.reach))


@app.command("rm")
def rm(
    ctx: typer.Context,
    names: Annotated[
        list[str], typer.Argument(metavar="IMAGE...", help="Names, or beginnings of digests.")
    ],
    stack: Annotated[
        str | None,
        typer.Option(help="Remove the name that was built or pushed for this stack alone."),
    ] = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Remove the name even if services run the image. They keep it until their next "
            "deploy, which asks the registry again.",
        ),
    ] = False,
    output: Output = None,
) -> None:
    """Remove images from the cluster. Nodes free their space within minutes.

    An image that a service or job runs is refused. One that a rollback can need loses its name.

    Example: `meshswarm image rm app:1`
    """
    options, rows = options_of(ctx, output), []

    def tell(event: Event) -> None:
        for name, effect in event.effects if isinstance(event, Accepted) else ():
            rows.append({"name": name, "effect": str(effect)})
            if not options.wants_document:
                print(f"{name} {effect}")

    ask(options, lambda client: remove(client, names, stack or "", tell, force=force))
    show_result(options, rows)


def images(view: View, now_ms: int, holders: Holders | None = None) -> Listing:
    """List each present name, and each image without one. The latest push comes first."""
    pinned = pinned_digests(view)
    rows = [
        image_row(view, image, name, is_pinned=image.digest in pinned, holders=holders)
        for image in sorted(
            view.images.values(),
            key=lambda image: (-image.pushed_at_ms, image.digest),
        )
        for name in _shown(image)
    ]
    return Listing(
        columns=(
            Column("NAME", "name", is_kept=True),
            Column("DIGEST", lambda row: short(str(row["digest"])), is_kept=True),
            Column("STATE", "state"),
            Column("SIZE", lambda row: megabytes(int(str(row["size_bytes"])))),
            Column("PUSHED", lambda row: age(int(str(row["pushed_at_ms"])), now_ms)),
            Column("USED BY", "used_by"),
            Column("STACK", "stack", is_wide=not any(row["stack"] for row in rows)),
            Column("PLATFORM", "platform", is_wide=True),
            Column("PUSHED TO", "nodes", is_wide=True),
            Column("HELD BY", "held_by", is_wide=True),
        ),
        rows=rows,
        name_key="reference",
        if_empty="no images yet; `meshswarm image push IMAGE` sends one to the nodes",
    )


def _shown(image: Image) -> list[ImageName]:
    if (files := image.manifest.files) is not None:
        name = ImageName(name=str(files), stack=files.stack, is_current=False)
        return [] if image.is_discarded else [name]
    current = [name for name in image.names if name.is_current]
    return current or list(image.names[-1:]) or [ImageName(name="", is_current=False)]


def image_row(
    view: View, image: Image, name: ImageName, *, is_pinned: bool, holders: Holders | None = None
) -> Row:
    """Return the row of an image under one name. Its keys are the JSON contract."""
    earlier = "earlier" if is_pinned else "unused" if name.name else "incomplete"
    if image.manifest.files is not None and is_pinned:
        earlier = "files"
    state = "current" if name.is_current else earlier
    held_by = holders.names[image.digest] if holders else []
    if holders and not held_by and (name.is_current or is_pinned):
        state = "missing" if holders.is_complete else "unknown"
    return {
        "name": name.name or None,
        "digest": image.digest,
        "reference": name.name if name.is_current else image.digest,
        "state": state,
        "stack": name.stack or None,
        "platform": image.manifest.platform,
        "size_bytes": image.manifest.size,
        "layers": len(image.manifest.layers),
        "pushed_at_ms": image.pushed_at_ms,
        "used_by": users_of(view, image.digest) if is_pinned else [],
        "nodes": [view.nodes[node_id].name for node_id in image.nodes if node_id in view.nodes],
        "held_by": held_by,
    }


def overruled(view: View, name: str, digest: str) -> list[str]:
    """Return the stacks whose own image under a name gives way to a push of `digest` for all."""
    others = (image for image in view.images.values() if image.digest != digest)
    names = (naming for image in others for naming in image.names if naming.stack)
    return sorted(naming.stack for naming in names if naming == naming_of(view, name, naming.stack))
