"""Find what nobody uses, ask the user, and remove exactly what was shown."""

import sys
from collections.abc import Iterator, Sequence

from attrs import evolve, frozen

from meshswarm.actions.volumes.sights import on_each
from meshswarm.actions.volumes.survey import REMOVE_S, Survey, chosen_nodes, remove, survey
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import agrees, say, say_notice
from meshswarm.cli.terminal.options import Options
from meshswarm.cli.terminal.output import Column, Listing, Row, cells, plain_table, show
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.wording import count, listed, size
from meshswarm.model.disk_use import BUILD_CACHE, BUILD_CACHE_METHOD, Item, ItemKind
from meshswarm.model.node import Node
from meshswarm.store.lookups.disks import TABLES, Needs, held_on
from meshswarm.store.view import View

TIDY_METHOD = "image.tidy"

LOOK_S = 30.0
"""How long a node may take to find its spare layers."""


@frozen(kw_only=True)
class Scope:
    """The kinds of objects to prune, and the nodes."""

    kinds: tuple[ItemKind, ...]
    nodes: Sequence[str] | None
    sizes_within_s: float
    local_images: bool = False
    named_volumes: bool = False


def prune(options: Options, scope: Scope, *, dry_run: bool, yes: bool) -> None:
    """Prune the nodes, and print the result. Raises `Unavailable` if some were left out."""
    findings, answers = ask(options, lambda client: find(client, scope))
    answers.warn(say_notice)
    denials: list[Denied] = []
    if not any(finding.effect == UNUSED for finding in findings):
        summary = "nothing to remove"
    elif dry_run:
        summary = f"would remove {_total(findings, UNUSED)}"
    else:
        if not yes:
            _confirm(findings)
        planned = findings
        findings = ask(options, lambda client: carry_out(client, planned, denials))
        summary = f"removed {_total(findings, REMOVED)}"
    show(options, listing(findings))
    say(summary)
    if denials:
        raise denials[0]
    missed = sorted(
        {*answers.silent, *(finding.node.name for finding in findings if finding.effect == FAILED)}
    )
    if missed and not dry_run:
        hint = "see `meshswarm node ls`, and repeat the command"
        raise Unavailable(f"could not prune everything on {listed(missed)}", hint=hint)


async def find(client: Client, scope: Scope) -> tuple[list[Finding], Survey]:
    """Return what nobody uses on the nodes that answer."""
    view = await client.read(*TABLES)
    nodes, needs = chosen_nodes(view, scope.nodes, to_act=True), Needs(view)
    answers = await survey(client, nodes, scope.kinds, scope.sizes_within_s)
    findings: list[Finding] = []

    async def judge(node: Node) -> None:
        items = answers.items[node.id]
        findings.extend(
            unused(
                view,
                needs,
                node,
                items,
                local_images=scope.local_images,
                named_volumes=scope.named_volumes,
            )
        )
        if ItemKind.IMAGE not in scope.kinds:
            return
        caches = [Finding(node=node, item=None, size_bytes=0)]
        if node.description.engine_version:
            caches.append(evolve(caches[0], cache=BUILD_CACHE))
        for cache in caches:
            try:
                found = await _tidy(client, cache, dry_run=True)
            except Denied:
                raise
            except MeshswarmError as error:
                found = evolve(cache, effect=FAILED, message=error.message)
            if found.size_bytes or found.message:
                findings.append(found)

    await on_each((node for node in nodes if node.id in answers.items), judge)
    return findings, answers


async def carry_out(
    client: Client, planned: Sequence[Finding], denials: list[Denied]
) -> list[Finding]:
    """Remove the unused findings, and return what became of each. Adds to `denials`."""
    view = await client.read(*TABLES)
    done: list[Finding] = []

    async def removed(finding: Finding) -> Finding:
        try:
            if finding.item is None:
                return evolve(await _tidy(client, finding, dry_run=False), effect=REMOVED)
            await remove(client, view, finding.node, finding.item, tell=say_notice)
        except MeshswarmError as error:
            if isinstance(error, Denied):
                denials.append(error)
            effect = KEPT if isinstance(error, Conflict | Denied) else FAILED
            return evolve(finding, effect=effect, message=error.message)
        return evolve(finding, effect=REMOVED)

    async def clear(node: Node) -> None:
        failure = ""
        for finding in (finding for finding in planned if finding.node.id == node.id):
            if finding.effect != UNUSED:
                done.append(finding)
            elif failure:  # each further item would wait for the same node or engine
                done.append(evolve(finding, effect=FAILED, message=failure))
            else:
                done.append(result := await removed(finding))
                failure = result.message if result.effect == FAILED else ""

    await on_each({finding.node.id: finding.node for finding in planned}.values(), clear)
    return done


async def _tidy(client: Client, cache: Finding, *, dry_run: bool) -> Finding:
    """Measure or empty one of a node's caches."""
    node = cache.node
    link, limit_s = await client.reach(node.id), LOOK_S if dry_run else REMOVE_S
    if cache.cache == BUILD_CACHE:
        reply = await link.call(BUILD_CACHE_METHOD, dry_run, timeout_s=limit_s)
        return evolve(cache, size_bytes=codec.structure(reply.body, int))
    reply = await link.call(TIDY_METHOD, {"dry_run": dry_run}, timeout_s=limit_s)
    match reply.body:
        case {"bytes": int() as freed, "images": [*names]}:
            message = f"the last copies of {', '.join(map(str, names))}" if names else ""
            return Finding(node=node, item=None, size_bytes=freed, message=message)
    raise Invalid(f"{node.name} gave an unreadable answer about its cache of layers")


def _total(findings: Sequence[Finding], effect: str) -> str:
    sizes = [finding.size_bytes or 0 for finding in findings if finding.effect == effect]
    return count(len(sizes), "item") + (f" of at least {size(sum(sizes))}" if any(sizes) else "")


def _confirm(findings: Sequence[Finding]) -> None:
    """Show the findings, and raise an error unless the user agrees on a terminal."""
    say("\n".join(plain_table(*cells(listing(findings)))))
    if not sys.stdin.isatty():
        raise Invalid("nothing was removed: there is no terminal to ask on", hint="add --yes")
    if not agrees(f"Remove {_total(findings, UNUSED)}?"):
        raise MeshswarmError("nothing was removed")


# --- what `prune` removes from a node (pure) ------------------------------------------------------

UNUSED, REMOVED, KEPT, FAILED = "unused", "removed", "kept", "failed"

ONLY_COPY = "no registry is known to have it"


@frozen(kw_only=True)
class Finding:
    """Something that nobody uses, and what becomes of it."""

    node: Node
    item: Item | None
    """None for the build cache, and for the spare layers with the cluster's outdated images."""
    size_bytes: int | None
    effect: str = UNUSED
    message: str = ""
    cache: str = "images of the cluster"
    """The name of a finding without an item."""

    def row(self) -> Row:
        """Return the finding as JSON has it."""
        return {
            "node": self.node.name,
            "kind": self.item.kind.value if self.item else "cache",
            "name": self.item.title if self.item else self.cache,
            "size_bytes": self.size_bytes,
            "effect": self.effect,
            "message": self.message,
        }


def unused(
    view: View,
    needs: Needs,
    node: Node,
    items: Sequence[Item],
    *,
    local_images: bool,
    named_volumes: bool,
) -> Iterator[Finding]:
    """Yield the node's items that nobody uses, in the order of their removal."""
    free = [item for item in items if not needs.of(node.id, item)]
    ended = {item.id for item in free if item.kind is ItemKind.CONTAINER}
    for item in sorted(free, key=lambda item: (list(ItemKind).index(item.kind), item.title)):
        is_held = any(holder.task_id not in ended for holder in item.holders)
        if is_held or item.is_cluster_image:
            continue
        if item.kind is not ItemKind.VOLUME or item.is_own or held_on(view, node.id, item.id):
            effect, message = _verdict(item, local_images=local_images, named_volumes=named_volumes)
            is_offered = item.kind is ItemKind.VOLUME and effect == UNUSED
            if is_offered and (stacks := needs.stacks_with(item.id)):
                message += f", which a rollback of stack {listed(stacks, ' or ')} would use"
            yield Finding(
                node=node, item=item, size_bytes=item.size_bytes, effect=effect, message=message
            )


def _verdict(item: Item, *, local_images: bool, named_volumes: bool) -> tuple[str, str]:
    match item.kind:
        case ItemKind.CONTAINER:
            return UNUSED, "with its logs"
        case ItemKind.IMAGE if item.is_pulled:
            return UNUSED, ""
        case ItemKind.IMAGE if local_images:
            return UNUSED, f"{ONLY_COPY}: this may be the last copy"
        case ItemKind.IMAGE:
            return KEPT, f"{ONLY_COPY}; --local-images removes it"
        case ItemKind.VOLUME if not item.is_own:
            return KEPT, "it lacks the cluster's labels; `volume rm` removes it"
        case ItemKind.VOLUME if not item.is_local:
            return KEPT, "it has a driver or options; `volume rm` removes it"
        case ItemKind.VOLUME if not (item.slot or named_volumes):
            return KEPT, "it is a named volume; --all or `volume rm` removes it"
        case ItemKind.VOLUME:
            return UNUSED, "with its data"


def size_cell(row: Row) -> str:
    """Return a row's size for people; empty if it is unknown."""
    return "" if row["size_bytes"] is None else size(row["size_bytes"])


def listing(findings: Sequence[Finding]) -> Listing:
    """List the findings node by node."""
    return Listing(
        columns=(
            Column("NODE", "node", is_kept=True),
            Column("KIND", "kind"),
            Column("NAME", "name", is_kept=True),
            Column("SIZE", size_cell),
            Column("EFFECT", "effect", is_kept=True),
            Column("MESSAGE", "message", is_note=True),
        ),
        rows=[finding.row() for finding in sorted(findings, key=lambda finding: finding.node.name)],
    )
