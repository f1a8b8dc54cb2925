"""Read or deploy a checkout for the leader. `features/git/leader/children.py` is the other side.

The imports are lazy, so that each kind of work loads only its own modules.
"""

from collections.abc import Iterator
from pathlib import Path
lazy import asyncio

from meshswarm.actions.child import Order, connected, send, serve, wait_until_taken
from meshswarm.formats import codec
from meshswarm.formats.generated_code import cached_methods
from meshswarm.model.git import Folder
lazy from meshswarm.actions.events import Building, Event, Level, Notice, Proposing
lazy from meshswarm.actions.git.deploying import deploy_folder
lazy from meshswarm.actions.git.reading import read_folder


def _results(order: Order) -> Iterator[tuple[str, object]]:
    root, folders = Path(order["root"]), codec.structure(order["folders"], list[Folder])
    if order["work"] == "deploy":
        asyncio.run(_deploy(order, root, *folders))
        return
    for folder in folders:
        found = read_folder(root, folder, order["identity"], bytes.fromhex(order["key"]))
        yield "stack", [folder.stack, found.fingerprint.hex(), found.outcome.value, found.reason]


async def _deploy(order: Order, root: Path, folder: Folder) -> None:
    def tell(event: Event) -> None:
        if isinstance(event, Notice) and event.level is Level.WARNING:
            send("warning", event.text)
        elif isinstance(event, Building):
            send("step", event.text)
        elif isinstance(event, Proposing):
            send("proposing", "")
            wait_until_taken(order)

    async with connected(order) as client:
        await deploy_folder(client, root, folder, order["attempt"], order["identity"], tell)


if __name__ == "__main__":
    with cached_methods():
        serve(_results)
