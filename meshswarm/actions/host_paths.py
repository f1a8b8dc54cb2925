"""Ask the nodes which of them has data in the paths and volumes that new specs use."""

import asyncio
from collections.abc import Collection, Iterable, Sequence

from attrs import evolve, frozen

from meshswarm.actions.checks.colocation import groups_with, names_in
from meshswarm.actions.checks.volume_groups import volumes_changing
from meshswarm.actions.events import Tell, note, warn, warning
from meshswarm.actions.volumes.sights import sights_of
from meshswarm.client import Client
from meshswarm.control.colocation.finding import ColocatedGroup
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, Unavailable
from meshswarm.features.compose_projects.decide import OldProject, old_project
from meshswarm.features.compose_projects.messages import MAX_ITEMS, Question
from meshswarm.features.host_paths.decide import Looks, bindings, new_paths, new_volumes
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.host_data import LOOK_METHOD, SPECIAL_FILES, Content, PathLook, paths_in
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.apply import apply_command
from meshswarm.store.lookups.disks import held_on
from meshswarm.store.lookups.volume_groups import groups_by_volume, members_of
from meshswarm.store.lookups.volume_transfers import holders, is_lost, name_of
from meshswarm.store.topics.volumes import BindPaths
from meshswarm.store.view import View

ANSWER_S = 5.0
"""How long a node may take to look at all paths."""

MAX_TOGETHER = 32
"""How many nodes are asked at once."""


@frozen(kw_only=True)
class Located:
    """The specs to propose, and the commands that must be proposed before them."""

    specs: tuple[ServiceSpec, ...]
    commands: tuple[BindPaths, ...] = ()


async def locate(
    client: Client,
    view: View,
    specs: Sequence[ServiceSpec],
    gone: Collection[str],
    tell: Tell,
    *,
    moves_in: bool = False,
) -> Located:
    """Find the data of paths and volumes that no task has used yet. The cluster does not change.

    `moves_in` says that the stack's containers of Compose are removed before a standby begins.

    :raises Conflict: if several nodes have data, and nothing says which one is meant.
    """
    paths = sorted({path for spec in specs for path in new_paths(view, spec)})
    if len(view.servers()) < 2:
        return Located(specs=tuple(specs))
    at_paths = await looks_at(client, view, paths, tell) if paths else {}
    in_volumes = await _volume_looks(client, view, specs, gone, tell, moves_in=moves_in)
    looks = {x: {**at_paths.get(x, {}), **in_volumes.get(x, {})} for x in {*at_paths, *in_volumes}}
    if not looks:
        return Located(specs=tuple(specs))
    specs = [_with_special_files(view, spec, at_paths) for spec in specs]
    groups = groups_with(view, specs, gone)
    colocated = {name for group in groups for name in group.names}
    groups += [
        ColocatedGroup(members=(spec,), colocations=())
        for spec in specs
        if spec.name not in colocated
    ]
    own = {spec.name for spec in specs}
    found = bindings(view, groups, own, looks)
    warn(tell, found.warnings)
    for bind in found.commands:
        node, data = view.nodes[bind.node_id].name, listed([*bind.volumes, *bind.paths], most=3)
        tell(note(f"{bind.service}.{bind.slot} starts on {node}, which has {data}"))
    return Located(specs=tuple(specs), commands=tuple(found.commands))


async def stopped_project(
    client: Client, view: View, stack: StackSpec, tell: Tell
) -> OldProject | None:
    """Return the project of Compose whose unnamed volumes and host names a new stack inherits.

    :raises Conflict: if Compose still runs the project, and the project has data.
    """
    if names_in(view, stack.name):
        return None
    sights, silent = await sights_of(client, view, Question(project=stack.name))
    _check_data_on_absent_nodes(view, stack, silent, tell)
    if (old := old_project(view, stack, sights)) is None:
        return None
    if old.is_running and any(container.written for container in old.sight.containers):
        raise Conflict(
            f"Docker Compose runs {stack.name} on {old.node.name}, and has its data",
            hint="`meshswarm up -d` in its folder moves it in; for a separate stack, choose "
            "another name",
        )
    return old


def _check_data_on_absent_nodes(
    view: View, stack: StackSpec, silent: Collection[str], tell: Tell
) -> None:
    """Warn of a new stack's volumes on nodes that do not answer, where Compose may be using them.

    :raises Unavailable: if such a volume has a standby, which might take over without those writes.
    """
    for name in sorted({name for spec in stack.services for name in volumes_in(spec, 1)}):
        row = groups_by_volume(view).get(name)
        if row is not None and members_of(view, row):
            continue
        places = holders(view, name) if row is None else [row.primary]
        for node in (
            name_of(view, node_id) for node_id in places if _is_absent(view, node_id, silent)
        ):
            said = f"{name} is on {node}, whose node or engine does not answer"
            if row is not None and (row.may_have_other_writer or not row.is_lost):
                doubt = "Docker Compose may be using the data there"
                raise Unavailable(
                    said,
                    details=[str(prospect_of(view, row)) if row.is_lost else doubt],
                    hint=f"nothing was changed; try again once {node} answers, or see "
                    "`meshswarm doctor` for other ways",
                )
            text = (
                f"{said}; if Docker Compose runs the project there, stop those containers. "
                "`meshswarm status` names them once the node is back"
            )
            tell(warning(text))


def _is_absent(view: View, node_id: NodeId, silent: Collection[str]) -> bool:
    """Return whether the node is lost, or was asked in vain."""
    return is_lost(view, node_id) or view.nodes[node_id].name in silent


def with_bindings(view: View, commands: Iterable[BindPaths]) -> View:
    """Return the view as it will be after these commands."""
    for command in commands:
        view = apply_command(view, command).view
    return view


async def _volume_looks(
    client: Client,
    view: View,
    specs: Sequence[ServiceSpec],
    gone: Collection[str],
    tell: Tell,
    *,
    moves_in: bool,
) -> Looks:
    """Return what the nodes have in the volumes that are new to the cluster.

    :raises Conflict: if a volume gets or loses a standby, and another container is in the way.
    """
    new = sorted({name for some in new_volumes(view, specs).values() for name in some})
    changing = volumes_changing(view, specs, gone)
    if not new and not changing:
        return {}
    if len(names := {*new, *changing}) > MAX_ITEMS:
        raise Invalid(
            f"one deploy can add at most {MAX_ITEMS:,} volumes", hint="deploy it in parts"
        )
    sights, silent = await sights_of(client, view, Question(volumes=tuple(names)))
    if silent and new:
        nodes, volumes = listed(silent, most=5), listed(new, most=3)
        tell(warning(f"{nodes} could not be asked for {volumes}; any data there is not used"))
    new_stacks = {spec.stack for spec in specs if spec.stack and not names_in(view, spec.stack)}
    for node_id, sight in sights.items():
        for volume in (x for x in changing if x in new or held_on(view, node_id, x)):
            users = sight.users.get(volume, {})
            strangers = sorted(name for name in users if users[name] not in new_stacks)
            if strangers or (users and not moves_in):
                others = strangers or sorted(users)
                way = f"run `docker rm {' '.join(others)}` there"
                if not strangers:
                    way = (
                        "move the project in with `meshswarm up -d`; or, if you need none of its "
                        f"unnamed volumes, {way}"
                    )
                raise Conflict(
                    f"the standby of {volume} cannot begin or end while the container "
                    f"{listed(others, most=5)} on {view.nodes[node_id].name} has that volume",
                    hint=f"nothing was changed; {way}",
                )
    return {node_id: sight.looks for node_id, sight in sights.items()}


async def looks_at(client: Client, view: View, paths: list[str], tell: Tell) -> Looks:
    """Return the answers of the nodes with an engine, and warn of those that gave none."""
    looks: dict[NodeId, dict[str, PathLook]] = {}
    silent: list[str] = []
    turns = asyncio.Semaphore(MAX_TOGETHER)

    async def ask(node: Node) -> None:
        if node.state is NodeState.DOWN:
            silent.append(node.name)
            return
        try:
            async with turns, asyncio.timeout(ANSWER_S):
                link = await client.reach(node.id)
                reply = await link.call(LOOK_METHOD, paths, timeout_s=ANSWER_S)
            answers: list[PathLook] = codec.structure(reply.body, list[PathLook], lenient=True)
            looks[node.id] = dict(zip(paths, answers, strict=True))
        except Denied:
            return  # a node that forbids these mounts never runs the service
        except TimeoutError, MeshswarmError:
            silent.append(node.name)

    async with asyncio.TaskGroup() as group:
        for node in view.servers():
            if node.description.runtimes != (RuntimeKind.PROCESS,):
                group.create_task(ask(node), name=f"look at paths of {node.name}")
    if silent:
        tell(
            warning(
                f"{listed(sorted(silent), most=5)} could not say what lies at "
                f"{listed(paths, most=3)}; "
                "if data is there, constrain its service to that node: `node.hostname == NAME`"
            )
        )
    return looks


def _with_special_files(view: View, spec: ServiceSpec, looks: Looks) -> ServiceSpec:
    """Return the spec with a label that lists its sockets and devices. These bind no task."""
    special = [
        path
        for path in new_paths(view, spec)
        if "," not in path and any(look[path].content is Content.SPECIAL for look in looks.values())
    ]
    if not special:
        return spec
    value = ",".join(sorted({*special, *paths_in(spec, SPECIAL_FILES)}))
    return evolve(spec, labels={**spec.labels, SPECIAL_FILES: value})
