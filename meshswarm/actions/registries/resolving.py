"""Resolve each tag once, so that all tasks of a deploy run the same bits.

stack, warnings = await resolve_stack(client, stack)
await client.propose(PutStack(spec=stack))
"""

import asyncio
from collections.abc import Iterable, Sequence
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.actions.registries import pins
from meshswarm.actions.registries.pins import Copies, Unpinned, Unresolved
from meshswarm.actions.user_folders import notes_in, put_note, state_home
from meshswarm.client import Client
from meshswarm.control.scheduling.filters import suits
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Lane
from meshswarm.model.image import DIGEST, familiar
from meshswarm.model.node import Availability, Node, NodeRole
from meshswarm.model.registry import (
    ASK_S,
    COPIES,
    MAX_QUESTIONS,
    RESOLVE,
    AnswerKind,
    EngineCopy,
    RegistryAnswer,
    registry_of,
)
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import MountKind
from meshswarm.store.lookups.images import asking_nodes
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View

# --- the images of services with data -------------------------------------------------------------
# Such a service keeps its image, since a newer one may convert the data. The whole tag is kept
# within the stack, so that a worker or migration never gets other code than the service whose data
# it shares.

DATA_IMAGE_TABLES = (
    Table.NODES,
    Table.SERVICES,
    Table.IMAGES,
    Table.HELD_VOLUMES,
    Table.STACK_REVISIONS,
)


@frozen(kw_only=True)
class KeptImage:
    """A tag that has moved, which a deploy does not follow."""

    image: str

    def __str__(self) -> str:
        return (
            f"{self.image} has moved, but a service with data keeps its image; "
            "to update it, run `meshswarm pull` and deploy again"
        )


def kept_digest(view: View, spec: ServiceSpec) -> str | None:
    """Return the digest that data holds the spec's tag at, or the one pulled by this user since.

    Return None if no data holds the tag, and "" if its service has run without a digest.
    """
    digest = _digest_with_data(view, spec)
    return None if digest is None else notes_in(_record()).get(_key(view, spec, digest), digest)


def note_pulls(view: View, specs: Iterable[ServiceSpec]) -> None:
    """Let this user's next deploy run the digests of these specs. Raises `OSError`."""
    for spec in specs:
        if (digest := _digest_with_data(view, spec)) is not None and spec.task.image_digest:
            put_note(_record(), _key(view, spec, digest), spec.task.image_digest)


def _digest_with_data(view: View, spec: ServiceSpec) -> str | None:
    stack, tag = spec.stack or "", familiar(spec.task.image or "")
    held = [row for row in view.held_volumes.values() if places_of(row) or row.unnamed_of]
    # Data outlasts its service, so the last revision and the last start of a database count too.
    images = {
        row.service: (row.database.image, row.database.image_digest)
        for row in held
        if row.database and row.service == spec.name
    }
    former = [service for row in revisions_of(view, stack)[-1:] for service in row.spec.services]
    present = [row.spec for row in view.services_of(stack) if not row.spec.task.is_one_off]
    images |= {x.name: (x.task.image or "", x.task.image_digest) for x in (*former, *present)}
    digests = {
        name: digest
        for name, (image, digest) in images.items()
        if familiar(image) == tag and digest not in view.images
    }
    with_data = {row.service for row in held}
    with_data |= {x.name for x in present if x.task.image_digest and _writes_to_a_mount(x)}
    holders = sorted(with_data & digests.keys())
    return digests.get(spec.name, digests[holders[0]]) if holders else None


def _writes_to_a_mount(spec: ServiceSpec) -> bool:
    lasting = (MountKind.VOLUME, MountKind.BIND)
    return any(mount.kind in lasting and not mount.read_only for mount in spec.task.mounts)


def _key(view: View, spec: ServiceSpec, digest: str) -> str:
    """Return the key of a pull. It holds in one cluster, until the service has another image."""
    return f"{min(view.nodes, default='')} {spec.stack} {familiar(spec.task.image or '')} {digest}"


def _record() -> Path:
    return state_home() / "pulled-images.json"


# --- from tags to digests -------------------------------------------------------------------------

TABLES = (Table.NODES, Table.SERVICES, Table.JOBS, Table.IMAGES)

Remark = Unresolved | Unpinned | KeptImage

MAX_NODES = 12
"""How many of a service's nodes are asked which image they have."""

COPIES_S = 3.0
"""How long the nodes may take for that."""


async def resolve_stack(
    client: Client, stack: StackSpec, resolve: Resolve = Resolve.STATELESS
) -> tuple[StackSpec, list[Remark]]:
    """Return the stack with digests, and warnings about the tags and services that got none."""
    specs = [*stack.services, *(job.service for job in stack.jobs)]
    digests, warnings = await resolve_digests(client, specs, resolve)
    return pins.with_digests(stack, lambda spec: digests[spec.name]), warnings


async def resolve_digests(
    client: Client,
    specs: Sequence[ServiceSpec],
    resolve: Resolve = Resolve.ALWAYS,
    *,
    is_forced: bool = False,
) -> tuple[dict[str, str], list[Remark]]:
    """Return the digests by service name, and warnings about the tags and services that got none.

    A spec that has a digest keeps it. With `is_forced`, images in the engines do not count.
    """
    view = await client.read(*TABLES) if any(spec.task.image for spec in specs) else View()
    known = {spec.name: pins.known_digest(view, spec, resolve) for spec in specs}
    digests = {name: digest or "" for name, digest in known.items()}
    left = [spec for spec in specs if known[spec.name] is None]
    survey = Survey(client, asking_nodes(view), left)
    await survey.ask_engines()
    copies = {spec.name: () if is_forced else survey.copies_of(spec) for spec in left}
    left = [spec for spec in left if not pins.is_of_hosts(view, spec, copies[spec.name])]
    answers = await survey.ask_registries(left)
    keeps = resolve is not Resolve.ALWAYS and bool(left)
    tables = [*DATA_IMAGE_TABLES] if keeps else []
    tables += [Table.TASKS] if any(pins.runs_unpinned(view, spec) for spec in left) else []
    if tables:
        view = await client.read(*dict.fromkeys((*TABLES, *tables)))
    warnings: list[Remark] = []
    for spec in left:
        answer = answers[_tag(spec)]
        kept = kept_digest(view, spec) if keeps else None
        if kept == "":
            kept = pins.newest_pulled(copies[spec.name])
        if kept and answer.verdict is AnswerKind.ACCEPTED and answer.digest != kept:
            answer = evolve(answer, digest=kept)
            if (remark := KeptImage(image=str(spec.task.image))) not in warnings:
                warnings.append(remark)
        digests[spec.name], warning = pins.chosen_digest(
            view, spec, copies[spec.name], answer, kept or ""
        )
        # Without any engine no task starts, and the tasks say why.
        if warning is not None and warning not in warnings and (survey.nodes or is_forced):
            warnings.append(warning)
    return digests, warnings


def _tag(spec: ServiceSpec) -> str:
    return familiar(str(spec.task.image))


class Survey:
    """The questions of one deploy to the nodes."""

    def __init__(self, client: Client, nodes: Sequence[Node], specs: Sequence[ServiceSpec]) -> None:
        self.nodes = nodes
        self._client = client
        self._specs = specs
        active = [node for node in nodes if node.availability is not Availability.DRAIN] or nodes
        self._suited = {
            spec.name: (list(filter(suits(spec.task), active)) or active)[:MAX_NODES]
            for spec in specs
        }
        self._copies: dict[NodeId, dict[str, EngineCopy]] = {}
        self._failures: dict[NodeId, str] = {}
        self._given_up: dict[str, RegistryAnswer] = {}
        """The last answers of the registries that are silent, or that limit requests."""
        self._turns = asyncio.Semaphore(MAX_QUESTIONS)

    async def ask_engines(self) -> None:
        """Find out which images the suitable nodes have."""
        tags: dict[NodeId, set[str]] = {}
        for spec in self._specs:
            for node in self._suited[spec.name]:
                tags.setdefault(node.id, set()).add(_tag(spec))
        async with asyncio.TaskGroup() as group:
            for node_id, asked in tags.items():
                group.create_task(self._ask_engine(node_id, sorted(asked)), name="engine's images")

    async def _ask_engine(self, node_id: NodeId, tags: list[str]) -> None:
        try:
            async with self._turns, asyncio.timeout(COPIES_S):
                link = await self._client.reach(node_id)
                reply = await link.call(COPIES, None, (codec.encode(tags),), timeout_s=COPIES_S)
            encoded = b"".join(reply.payloads)
            self._copies[node_id] = codec.decode(encoded, dict[str, EngineCopy], lenient=True)
        except TimeoutError:
            self._failures[node_id] = f"no answer within {COPIES_S:g} s"
        except MeshswarmError as error:
            self._failures[node_id] = error.message

    def copies_of(self, spec: ServiceSpec) -> Copies:
        """Return the service's image on each suitable node that has answered."""
        return [self._copies[node.id].get(_tag(spec)) for node in self._answering(spec)]

    def _answering(self, spec: ServiceSpec) -> list[Node]:
        return [node for node in self._suited[spec.name] if node.id in self._copies]

    async def ask_registries(self, specs: Sequence[ServiceSpec]) -> dict[str, RegistryAnswer]:
        """Return the registry's answer for each tag."""
        async with asyncio.TaskGroup() as group:
            asked = {
                tag: group.create_task(self._ask_in_time(spec), name="digest of a tag")
                for tag, spec in {_tag(spec): spec for spec in specs}.items()
            }
        return {tag: task.result() for tag, task in asked.items()}

    async def _ask_in_time(self, spec: ServiceSpec) -> RegistryAnswer:
        host = registry_of(_tag(spec))
        async with self._turns:
            if host not in self._given_up:
                try:
                    async with asyncio.timeout(ASK_S):
                        answer = await self._ask_in_turn(spec)
                    if not answer.is_limited:
                        return answer
                except TimeoutError:
                    answer = RegistryAnswer(AnswerKind.NO_ANSWER, f"no answer within {ASK_S:g} s")
                self._given_up[host] = answer
        return self._given_up[host]

    async def _ask_in_turn(self, spec: ServiceSpec) -> RegistryAnswer:
        """Ask through up to three nodes: they differ in their logins and in what they reach."""
        suited = self._answering(spec)
        if not suited:
            why = (f"{node.name}: {self._failures[node.id]}" for node in self._suited[spec.name])
            return RegistryAnswer(AnswerKind.NO_ANSWER, next(why, "no node has an engine"))
        managers = [
            node
            for node in self.nodes
            if node.role is NodeRole.MANAGER and node.id not in self._failures
        ]
        answers = []
        for node_id in dict.fromkeys(node.id for node in (suited[0], *managers[:1], suited[-1])):
            answer = await self._ask_through(node_id, _tag(spec))
            if (
                answer.verdict in (AnswerKind.ACCEPTED, AnswerKind.UNKNOWN_IMAGE)
                or answer.is_limited
            ):
                return answer
            answers.append(answer)
        return answers[0]

    async def _ask_through(self, node_id: NodeId, tag: str) -> RegistryAnswer:
        body = {"node": node_id, "image": tag}
        try:
            # The manager that last answered a read has applied a login that was just stored.
            reply = await self._client.links[0].call(Lane.BULK, RESOLVE, body, timeout_s=2 * ASK_S)
            answer: RegistryAnswer = codec.structure(reply.body, RegistryAnswer, lenient=True)
        except MeshswarmError as error:
            return RegistryAnswer(AnswerKind.NO_ANSWER, error.message)
        if answer.verdict is AnswerKind.ACCEPTED and not DIGEST.fullmatch(answer.digest):
            return RegistryAnswer(AnswerKind.NO_ANSWER, f"{answer.digest!r:.80} is not a SHA-256")
        return answer
