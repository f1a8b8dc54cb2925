"""Let the nodes get a stack's new images before the deploy changes anything that runs."""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress

from attrs import Factory, define, evolve

from meshswarm.actions.checks.colocation import names_in
from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.events import Tell, ignore, info, note, warning
from meshswarm.actions.registries.pins import Unresolved
from meshswarm.actions.registries.resolving import resolve_digests
from meshswarm.client import Client
from meshswarm.control.scheduling.filters import suits
from meshswarm.control.volumes.host_volumes import data_for
from meshswarm.errors import Denied, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.features.images.leader import check_needs
from meshswarm.formats import codec
from meshswarm.formats.wording import listed, span
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Lane
from meshswarm.model.given_names import Declared
from meshswarm.model.node import Availability, Node, NodeRole
from meshswarm.model.registry import (
    PREFETCH,
    PREFETCH_REPORT_S,
    AnswerKind,
    NeededImage,
    Prefetch,
    PrefetchReport,
    images_needed,
)
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.task import TaskState
from meshswarm.store.lookups.images import asking_nodes, users_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.topics.images import PutImage
from meshswarm.store.view import Table, View

TABLES = (
    Table.NODES,
    Table.SERVICES,
    Table.REVISIONS,
    Table.JOBS,
    Table.TASKS,
    Table.IMAGES,
    Table.HELD_VOLUMES,
)

SILENCE_S = 5 * PREFETCH_REPORT_S
"""A node that reports nothing for this time counts as not answering."""

LEAST_S = 10.0
"""How long the nodes may take even if the deploy has a shorter timeout."""

GRACE_S = 10.0
"""How long the other nodes are awaited once one node has the image."""

MAX_FIRST = 8
"""How many of the nodes that run a service are asked. The others get the image with their tasks."""

MAX_NODES = 24
"""How many nodes are asked for one image at most."""

MAX_TOGETHER = 16
"""How many fetches are under way at once."""

UNCHANGED = "nothing was changed"


@define
class Search:
    """The search for one image on the nodes that may run the services that need it."""

    needed: NeededImage
    services: list[str]
    first: list[Node]
    """The nodes that run the services now. They are asked together."""
    others: list[Node]
    """The other suitable nodes, which are asked only while no node has the image."""
    is_decisive: bool
    """False if the tasks may get the image even if all answers are failures."""
    is_found: bool = False
    declared: Declared | None = None
    failures: dict[NodeId, str] = Factory(dict)

    @property
    def is_refused(self) -> bool:
        """Return whether the image cannot be had. A silent node of the services may have it."""
        have_answered = all(node.id in self.failures for node in self.first)
        return not self.is_found and bool(self.failures) and have_answered and self.is_decisive

    def causes(self) -> Iterator[str]:
        """Yield each different failure, with its nodes."""
        nodes = [node for node in (*self.first, *self.others) if node.id in self.failures]
        for text in dict.fromkeys(self.failures[node.id] for node in nodes):
            names = sorted(node.name for node in nodes if self.failures[node.id] == text)
            yield f"on {listed(names, most=3)}: {text}"


async def prefetch_images(
    client: Client, before: View, stack: StackSpec, timeout_s: float, tell: Tell
) -> None:
    """Get the images of the services and jobs that a deploy changes in an existing stack."""
    if specs := changed_specs(before, stack):
        await fetch_images(client, stack.name, specs, timeout_s, tell)


async def fetch_for_rollback(
    client: Client, specs: Sequence[ServiceSpec], wait_s: float | None, tell: Tell
) -> None:
    """Get the images of these services. A rollback is urgent, so a slow pull does not end it."""
    try:
        if specs := [spec for spec in specs if images_needed(spec.task) and not spec.mode.is_job]:
            await fetch_images(client, specs[0].stack or "", specs, wait_s or LEAST_S, tell)
    except WaitTimedOut as error:
        tell(warning(f"{error.message}; the rollback begins anyway"))


async def fetch_images(
    client: Client,
    stack: str,
    specs: Sequence[ServiceSpec],
    timeout_s: float,
    tell: Tell,
    *,
    everywhere: bool = False,
) -> set[str]:
    """Get the images of these services, and return the services whose images a node has now.

    With `everywhere`, all suitable nodes get them, and not only those that run the services.

    :raises MeshswarmError: if no suitable node that answers can get one of the images.
    :raises WaitTimedOut: if no node has one of them after `timeout_s`.
    """
    view = await client.read(*TABLES)
    searches = searches_for(view, specs)
    if everywhere:
        searches = [
            evolve(search, first=search.first + search.others, others=[]) for search in searches
        ]
    await _admit(client, view, searches)
    asking = _Asking(client, view, stack, tell)
    timeout_s = max(timeout_s, LEAST_S)
    try:
        async with asyncio.timeout(timeout_s):
            await asking.search_all(searches)
    except TimeoutError:
        if late := sorted({search.needed.image for search in searches if not search.is_found}):
            raise WaitTimedOut(
                f"no node got {listed(late)} within {span(1_000 * timeout_s)}",
                hint=f"{UNCHANGED}; deploy again with a longer --timeout",
            ) from None
    if refused := [search for search in searches if search.is_refused]:
        images = listed(sorted({search.needed.image for search in refused}))
        names = listed(sorted({name for search in refused for name in search.services}), most=5)
        raise MeshswarmError(
            f"no node can get {images} for {names}; {UNCHANGED}",
            details=list(dict.fromkeys(cause for search in refused for cause in search.causes())),
            hint="check the name, or send the image: "
            f"`meshswarm image push {refused[0].needed.image}`",
        )
    for search in searches:
        is_needed = not search.is_found or any(node.id in search.failures for node in search.first)
        for cause in search.causes() if is_needed else ():
            tell(warning(f"{listed(search.services, most=3)} may not start {cause}"))
    lacking = {name for search in searches if not search.is_found for name in search.services}
    if asking.was_denied:
        await refuse_missing_images(client, view, [spec for spec in specs if spec.name in lacking])
    return {name for search in searches for name in search.services} - lacking


async def declared_volumes(
    client: Client, stack: str, specs: Sequence[ServiceSpec], pull_s: float, tell: Tell
) -> dict[str, Declared]:
    """Return what the images declare, by service. Leave out those that no node has in time.

    If no node has an image, one may get it within `pull_s` seconds.
    """
    view, images = await client.read(*TABLES), {spec.name: spec.task.image for spec in specs}
    searches = [x for x in searches_for(view, specs) if x.needed.image == images[x.services[0]]]
    with suppress(TimeoutError):
        async with asyncio.timeout(max(pull_s, LEAST_S)):
            await _Asking(client, view, stack, ignore, pulls=False).search_all(searches)
            if lacking := [search for search in searches if pull_s and not search.is_found]:
                await _admit(client, view, lacking)
                await _Asking(client, view, stack, tell).search_all(lacking)
    return {
        name: search.declared for search in searches if search.declared for name in search.services
    }


async def fetch_on(
    client: Client, view: View, stack: str, images: Sequence[NeededImage], node: Node, tell: Tell
) -> None:
    """Let one node get these images. Raises `Unavailable` if it does not get one of them."""
    searches = [Search(needed, [], [node], [], True) for needed in images]
    await _admit(client, view, searches)
    await _Asking(client, await client.read(*TABLES), stack, tell).search_all(searches)
    for search in (search for search in searches if not search.is_found):
        said = f"{node.name} cannot get {search.needed.image}"
        raise Unavailable(said, details=list(search.causes()), hint=UNCHANGED)


async def content_on(client: Client, view: View, asked: Prefetch, tell: Tell) -> str:
    """Let one node get an image, and return the hash of its content; "" if the node cannot."""
    asking = _Asking(client, view, asked.stack, tell)
    try:
        return (await asking.last_report(asked, view.nodes[asked.node_id])).content
    except MeshswarmError, TimeoutError:
        return ""  # the image counts as a new one, and its prefetch reports the cause


def changed_specs(view: View, stack: StackSpec) -> list[ServiceSpec]:
    """Return the services and jobs that need images for new tasks; none if the stack is new."""
    started = effect_of(view, specs_of(stack), stack.name).started
    return (
        [spec for spec in started if images_needed(spec.task)] if names_in(view, stack.name) else []
    )


async def refuse_missing_images(client: Client, view: View, specs: Sequence[ServiceSpec]) -> None:
    """Raise `MeshswarmError` if `fetch_images` is sure to fail. No node pulls anything."""
    searches = searches_for(view, [spec for spec in specs if not spec.task.image_digest])
    names = {name for search in searches if search.is_decisive for name in search.services}
    if not names:
        return
    _, warnings = await resolve_digests(client, [spec for spec in specs if spec.name in names])
    for unresolved in (
        notice for notice in warnings if isinstance(notice, Unresolved) and not notice.fallback
    ):
        if unresolved.answer.verdict is AnswerKind.UNKNOWN_IMAGE:
            hint = f"correct the name, or send the image: `meshswarm image push {unresolved.image}`"
            raise MeshswarmError(f"no node can get the {unresolved.reason}", hint=hint)


def searches_for(view: View, specs: Sequence[ServiceSpec]) -> list[Search]:
    """Return whom to ask for each image. Services with the same image and nodes share a search."""
    able = {node.id: node for node in asking_nodes(view)}
    found: dict[object, Search] = {}
    for spec in specs:
        service = view.service_named(spec.name)
        tasks = view.tasks_of(service.id) if service else ()
        used = {
            task.node_id
            for task in tasks
            if task.is_live and task.status.state is TaskState.RUNNING
        }
        suited = suited_nodes(view, spec, used)
        first = [node for node in suited if node.id in used and node.id in able][:MAX_FIRST]
        others = [node for node in suited if node.id in able and node not in first]
        nodes = (*first, *others)[:MAX_NODES]
        # A node that cannot be asked may have an image that was loaded there by hand.
        can_ask_all = all(node.id in able for node in suited if node.id in used)
        for needed in images_needed(spec.task) if nodes else ():
            # A task could copy a registry's image from the nodes that run it.
            is_copyable = needed.digest not in view.images and _runs(view, needed.digest)
            search = Search(
                needed, [], first, list(nodes[len(first) :]), can_ask_all and not is_copyable
            )
            key = (needed, len(first), search.is_decisive, *(node.id for node in nodes))
            found.setdefault(key, search).services.append(spec.name)
    return list(found.values())


def suited_nodes(view: View, spec: ServiceSpec, used: Collection[NodeId | None]) -> list[Node]:
    """Return the nodes that may run the service: those with its data, if it has any."""
    bound = {
        place
        for row in view.held_volumes.values()
        if row.service == spec.name
        for name, place in places_of(row).items()
        if name in data_for(spec, spec.task, row.slot)
    }
    return [
        node
        for node in filter(suits(spec.task), view.servers())
        if node.id in bound
        or (not bound and (node.id in used or node.availability is Availability.ACTIVE))
    ]


def _runs(view: View, digest: str) -> bool:
    """Return whether a service with this digest has a running task."""
    services = map(view.service_named, users_of(view, digest) if digest else ())
    tasks = (
        task for service in services if service is not None for task in view.tasks_of(service.id)
    )
    running = (task for task in tasks if task.status.state is TaskState.RUNNING)
    return any(view.spec_of(task).task.image_digest == digest for task in running)


async def _admit(client: Client, view: View, searches: Sequence[Search]) -> None:
    """Add nodes to the targets of pushed images, since only those may read the layers."""
    for digest in {search.needed.digest for search in searches}:
        if (image := view.images.get(digest)) is None:
            continue
        own = (search for search in searches if search.needed.digest == digest)
        asked = (node for search in own for node in (*search.first, *search.others))
        if new := [node.id for node in asked if not _may_read(view, node, digest)]:
            await client.propose(PutImage(manifest=image.manifest, nodes=(*image.nodes, *new)))


def _may_read(view: View, node: Node, digest: str) -> bool:
    """Return whether the managers let the node get the image from other nodes."""
    try:
        check_needs(view, node.id, digest)
    except Denied:
        return node.role is NodeRole.MANAGER
    return True


class _Asking:
    """The questions of one deploy to the nodes."""

    def __init__(
        self, client: Client, view: View, stack: str, tell: Tell, *, pulls: bool = True
    ) -> None:
        self._client, self._view, self._stack, self._tell = client, view, stack, tell
        self._pulls = pulls
        self._turns = asyncio.Semaphore(MAX_TOGETHER)
        self.was_denied = False

    async def search_all(self, searches: Sequence[Search]) -> None:
        """Fill in the results of all searches."""
        async with asyncio.TaskGroup() as group:
            for search in searches:
                group.create_task(self._search(search), name="search for an image")

    async def _search(self, search: Search) -> None:
        """Ask the present nodes, or else one node. If that fails, ask all the others."""
        nodes, count = [*search.first, *search.others], len(search.first) or 1
        await self._ask_all(search, nodes[:count])
        if not search.is_found:
            await self._ask_all(search, nodes[count:], grace_s=0)

    async def _ask_all(
        self, search: Search, nodes: Sequence[Node], grace_s: float = GRACE_S
    ) -> None:
        async def ask(node: Node) -> None:
            async with self._turns:
                await self._ask(search, node)
            if search.is_found and grace.when() is None:
                grace.reschedule(asyncio.get_running_loop().time() + grace_s)

        with suppress(TimeoutError):
            async with asyncio.timeout(None) as grace, asyncio.TaskGroup() as group:
                for node in nodes:
                    group.create_task(ask(node), name=f"prefetch on {node.name}")

    async def _ask(self, search: Search, node: Node) -> None:
        digest = search.needed.digest
        from_nodes = digest in self._view.images or _may_read(self._view, node, digest)
        asked = Prefetch(
            node_id=node.id,
            stack=self._stack,
            needed=search.needed,
            from_nodes=from_nodes,
            pulls=self._pulls,
        )
        try:
            last = await self.last_report(asked, node)
        except Denied:
            self.was_denied = True
            return  # the node may not have the login yet, or the cluster will refuse the stack
        except (MeshswarmError, TimeoutError) as error:
            why = error.message if isinstance(error, MeshswarmError) else "it is silent"
            self._tell(note(f"{node.name} could not be asked for {search.needed.image}: {why}"))
            return
        if last.is_done:
            search.is_found, search.declared = True, last.declared
        else:
            search.failures[node.id] = last.failure

    async def last_report(self, asked: Prefetch, node: Node) -> PrefetchReport:
        """Pass the node's progress on, and return its result. Raises `TimeoutError` on silence."""
        said, link, loop = "", self._client.links[0], asyncio.get_running_loop()
        async with (
            asyncio.timeout(SILENCE_S) as silence,
            link.stream(Lane.BULK, PREFETCH, codec.unstructure(asked)) as chunks,
        ):
            async for chunk in chunks:
                report: PrefetchReport = codec.structure(chunk.body, PrefetchReport, lenient=True)
                if report.is_done or report.failure:
                    return report
                silence.reschedule(loop.time() + SILENCE_S)
                # A transfer from another node reports a sentence, and a pull only the name.
                is_sentence = " " in report.progress
                text = report.progress if is_sentence else f"{node.name} gets {asked.needed.image}"
                if text != said:
                    self._tell(info(f"before the deploy: {(said := text)}"))
        raise Unavailable("its answer ended early")
