"""Tell a new image from a new digest for the same image.

The index of a tag is published anew whenever the image of one platform changes. Engines show only
the digest of the index, so a node must get the image to compare it. If in doubt, an image is new.
"""

import asyncio
from collections.abc import Sequence
from contextlib import suppress

from attrs import Factory, define, evolve

from meshswarm.actions.events import Tell
from meshswarm.actions.registries.pins import present_digest, with_digests
from meshswarm.actions.stacks.prefetch import LEAST_S, TABLES, content_on, suited_nodes
from meshswarm.client import Client
from meshswarm.model.node import Node
from meshswarm.model.registry import Prefetch, images_needed
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.lookups.images import asking_nodes
from meshswarm.store.view import View


@define
class Comparer:
    """Compares images on the nodes. Without `may_pull`, only those that the nodes have already."""

    client: Client
    view: View
    tell: Tell
    may_pull: bool
    _known: dict[Prefetch, str] = Factory(dict)

    async def content(self, node: Node, spec: ServiceSpec, digest: str, *, pulls: bool) -> str:
        """Return the hash of the service's image with this digest on the node; "" if unknown."""
        if node not in asking_nodes(self.view):
            return ""
        policy = "missing" if pulls and self.may_pull else "never"
        needed = evolve(images_needed(spec.task)[0], digest=digest, pull_policy=policy)
        asked = Prefetch(node_id=node.id, stack=spec.stack or "", needed=needed, from_nodes=False)
        if asked not in self._known:
            self._known[asked] = await content_on(self.client, self.view, asked, self.tell)
        return self._known[asked]

    async def is_same(self, spec: ServiceSpec, present: str) -> bool:
        """Return whether both digests mean one image for each architecture that may run it."""
        service = self.view.service_named(spec.name)
        tasks = self.view.tasks_of(service.id) if service else ()
        used = [task.node_id for task in sorted(tasks, key=lambda x: not x.is_live)]
        suited, able = suited_nodes(self.view, spec, used), asking_nodes(self.view)
        chosen: dict[str, Node] = {}
        for node in sorted(suited, key=lambda x: (x not in able, [*used, x.id].index(x.id))):
            chosen.setdefault(node.description.arch, node)
        for number, node in enumerate(chosen.values()):
            # If the first node lacks the present image, no task there could be spared a restart.
            old = await self.content(node, spec, present, pulls=number > 0)
            if not old or old != await self.content(node, spec, spec.task.image_digest, pulls=True):
                return False
        return bool(chosen)


async def kept_digests(
    client: Client, before: View, specs: Sequence[ServiceSpec], pull_s: float | None, tell: Tell
) -> dict[str, str]:
    """Return the present digest of each service whose new digest means the same image.

    The nodes may pull images for `pull_s` seconds. With None, they pull nothing.
    """
    kept: dict[str, str] = {}
    digests = ((spec, present_digest(before, spec), spec.task.image_digest) for spec in specs)
    if moved := [(spec, old, new) for spec, old, new in digests if old and new and old != new]:
        view = await client.read(*TABLES)
        comparer = Comparer(client, view, tell, may_pull=pull_s is not None)
        with suppress(TimeoutError):
            async with asyncio.timeout(max(pull_s or 0, LEAST_S)):
                for spec, old, new in moved:
                    is_pushed = old in view.images or new in view.images
                    if not is_pushed and await comparer.is_same(spec, old):
                        kept[spec.name] = old
    return kept


async def with_kept_digests(
    client: Client, before: View, stack: StackSpec, pull_s: float | None, tell: Tell
) -> StackSpec:
    """Return the stack in which only the services with a new image get a new digest."""
    kept = await kept_digests(client, before, list(specs_of(stack)), pull_s, tell)
    return with_digests(stack, lambda spec: kept.get(spec.name, spec.task.image_digest))
