"""Compare each writable folder of a project with its last sent version and with its volume."""

import asyncio
import posixpath
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence

from attrs import Factory, evolve, frozen

from meshswarm.actions.events import Tell, note, warning
from meshswarm.actions.folders.listing import listing_of, states_in, touched_since
from meshswarm.actions.folders.record import Stored, read_record
from meshswarm.actions.stacks.contents import pinned_seed
from meshswarm.actions.stacks.folder_volumes import folder_volumes, mounts_in, present_specs
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.project_folders import decide
from meshswarm.features.project_folders.decide import LocalFolder, Merge, Outcome, SentFolder
from meshswarm.features.project_folders.messages import LOOK, Asked, Change, Seen, packed, unpacked
from meshswarm.features.project_folders.states import FOLDER, UNSEEN, is_file, is_same
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.image import ProjectPath
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.volume import SENT_LABEL, OnConflict
from meshswarm.store.lookups.images import asking_nodes
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.versions import is_earlier
from meshswarm.store.view import View

MARK_S = 5.0
"""How long a node may take to tell the mark of a volume."""

WORK_S = 3_600.0
"""How long a node may take to read or write the edited files."""

MAX_NAMED = 20
"""How many files a message names. The others are counted."""


@frozen(kw_only=True)
class NodeEdits:
    """The changes for the volume on one node."""

    node: Node
    mark: str | None
    merge: Merge = Merge()


@frozen(kw_only=True)
class FolderEdits:
    """The changes that a deploy makes for one folder."""

    volume: str
    folder: ProjectPath
    users: tuple[str, ...]
    """The services and jobs of the deploy that mount the volume."""
    stored: Stored
    sent: SentFolder
    """The record, whose latest version is the folder as it is now."""
    nodes: tuple[NodeEdits, ...] = ()
    is_known: bool = True
    """False if no node has told its version, so that the services keep theirs."""

    @property
    def changes(self) -> list[Change]:
        """Return the changes of files and links, and of folders that have no other change."""
        changes = {x.path: x for node in self.nodes for x in node.merge.changes}
        parents = {parent for path in changes for parent in decide.parents_of(path)}
        return [change for path, change in sorted(changes.items()) if path not in parents]

    def shown(self, path: str) -> str:
        """Return a path in the folder as the user knows it."""
        return shown(self.folder, path)


@frozen(kw_only=True)
class Comparison:
    """The circumstances under which the folders of one deploy are compared."""

    client: Client
    view: View
    loaded: Loaded
    tell: Tell
    choice: OnConflict = OnConflict.REFUSE
    is_commit: bool = False
    """Whether the project is a git source's checkout."""
    moves_in: bool = False
    """Whether the deploy takes the folders over from containers of Compose."""
    refusals: list[str] = Factory(list)
    ways_out: list[str] = Factory(list)


def shown(folder: ProjectPath, path: str) -> str:
    """Return a path in a folder relative to the project, with escapes for unprintable names."""
    text = posixpath.normpath(posixpath.join(folder.path, path))
    return text if text.isprintable() else ascii(text)


async def compare_folders(comparison: Comparison, stack: StackSpec) -> list[FolderEdits]:
    """Return the edits for the volumes of these services. Nothing changes.

    :raises Conflict: if the app has changed an edited file too.
    :raises Unavailable: if the node of a volume cannot take the edits now.
    """
    folders = {
        str(mount.source): ProjectPath(stack=stack.name, path=mount.project_path)
        for mount in mounts_in(stack)
        if mount.is_part_of_folder
    } | folder_volumes(comparison.loaded, stack)
    found = []
    for volume, folder in sorted(folders.items()):
        if edits := await _compared(comparison, volume, folder, _users(specs_of(stack), volume)):
            found.append(edits)
    if refusals := comparison.refusals:
        more = [f"and {len(refusals) - MAX_NAMED} more"] if len(refusals) > MAX_NAMED else []
        where = " in a clone" if comparison.is_commit else ""
        raise Conflict(
            "nothing was changed, since both you and the app have changed these files",
            details=[*refusals[:MAX_NAMED], *more],
            hint=f"run `meshswarm up -d --on-conflict send`{where} to replace the app's versions, "
            "or `meshswarm up -d --on-conflict keep` to keep them"
            + "".join(f"; to see the app's version: `{way}`" for way in comparison.ways_out[:1]),
        )
    return found


def _users(specs: Iterable[ServiceSpec], volume: str) -> list[ServiceSpec]:
    return [spec for spec in specs if any(mount.source == volume for mount in spec.task.mounts)]


async def _compared(
    comparison: Comparison, volume: str, folder: ProjectPath, users: Sequence[ServiceSpec]
) -> FolderEdits | None:
    view, loaded = comparison.view, comparison.loaded
    local = await asyncio.to_thread(
        listing_of, loaded.directory, folder.path, loaded.withheld, is_commit=comparison.is_commit
    )
    local, choice = evolve(local, moves_in=comparison.moves_in), comparison.choice
    holders, present = _holders(view, volume), _users(present_specs(view, folder.stack), volume)
    for path, why in sorted(local.skipped.items())[:MAX_NAMED] if holders else ():
        comparison.tell(note(f"{shown(folder, path)} {why}, so its changes here are not sent"))
    is_new = not (holders or present)
    stored = await read_record(comparison.client, volume)
    if "" in local.skipped and not (is_new and stored.sent):
        return None
    sent = decide.first_sent(local) if is_new else stored.sent
    sent = sent or await _adopted(comparison, volume, folder, local, present)
    names = tuple(spec.name for spec in users)
    edits = FolderEdits(volume=volume, folder=folder, users=names, stored=stored, sent=sent)
    if is_new:
        return edits
    latest = (await asyncio.to_thread(decide.with_edits, sent, sent.at(None), local, choice)).sent
    running = {spec.task.labels.get(SENT_LABEL + volume, "") for spec in present}
    is_edited = {sent.mark, *running} != {latest.mark}
    if not (holders or is_edited):
        return evolve(edits, sent=latest)
    marks, failures = await _marks(comparison, volume, holders or asking_nodes(view))
    if not holders:  # a task that could not start may have filled the volume
        marks = {node_id: seen for node_id, seen in marks.items() if not seen.is_empty}
    elif failures and is_edited:
        _refuse_failures(comparison, folder, failures, has_others=bool(marks))
    if not marks:
        return evolve(edits, sent=latest, is_known=is_edited)
    base = sent.at(next(iter(marks.values())).mark)
    outcome = await asyncio.to_thread(decide.with_edits, sent, base, local, choice)
    _tell_of_spared(comparison, folder, outcome, base, local)
    edits = evolve(edits, sent=outcome.sent)
    nodes = [
        await _merged(comparison, edits, outcome, local, NodeEdits(node=node, mark=seen.mark), sent)
        for node, seen in ((view.nodes[node_id], seen) for node_id, seen in marks.items())
    ]
    for node in nodes if choice is OnConflict.REFUSE else ():
        comparison.refusals.extend(_conflicts_in_words(edits, outcome, node))
        comparison.ways_out.extend(_copy_commands(edits, node, present))
    return evolve(edits, nodes=tuple(nodes))


def _holders(view: View, volume: str) -> list[Node]:
    """Return the nodes whose copies of the volume tasks use."""
    ids = {places_of(row).get(volume) for row in view.held_volumes.values()} - {None}
    if ids and (group := groups_by_volume(view).get(volume)):
        ids = {group.primary}
    return [node for node in view.sorted_nodes() if node.id in ids]


async def _adopted(
    comparison: Comparison,
    volume: str,
    folder: ProjectPath,
    local: LocalFolder,
    present: Sequence[ServiceSpec],
) -> SentFolder:
    """Return a record for a volume that was filled without one.

    The services still have the archive of a small folder. Otherwise a file counts as sent if the
    volume has it, or if nothing has touched it since the filling. The user decides on the others.
    """
    first = None
    for spec in present:
        if first is None and (seed := await pinned_seed(comparison.client, spec, volume)):
            first = await asyncio.to_thread(states_in, seed)
    if first is None:
        first = await _guessed(comparison, volume, folder, local, present)
    return SentFolder(first=first, senders=dict.fromkeys(first, decide.UNKNOWN))


async def _guessed(
    comparison: Comparison,
    volume: str,
    folder: ProjectPath,
    local: LocalFolder,
    present: Sequence[ServiceSpec],
) -> decide.States:
    view, directory = comparison.view, comparison.loaded.directory
    times = [row.since_ms for row in view.held_volumes.values() if volume in places_of(row)]
    times += [
        service.created_at_ms for service in view.services.values() if service.spec in present
    ]
    touched = await asyncio.to_thread(
        touched_since, directory, folder.path, local, min(times, default=0)
    )
    marks, _ = await _marks(comparison, volume, _holders(view, volume) if touched else ())
    seen = None
    if node_id := next(iter(marks), None):
        seen = await _look(comparison.client, view.nodes[node_id], volume, touched)
    there = seen.states if seen else {}
    unsure = (path for path in touched if not is_same(there.get(path, ""), local.states[path]))
    return {**local.states, **dict.fromkeys(unsure, UNSEEN)}


async def _look(client: Client, node: Node, volume: str, paths: Sequence[str]) -> Seen | None:
    body, link = codec.unstructure(Asked(volume=volume)), await client.reach(node.id)
    reply = await link.call(LOOK, body, (packed(paths),), timeout_s=WORK_S if paths else MARK_S)
    return await asyncio.to_thread(unpacked, reply.payloads, Seen) if reply.payloads else None


async def _marks(
    comparison: Comparison, volume: str, nodes: Sequence[Node]
) -> tuple[dict[NodeId, Seen], dict[str, str]]:
    """Return the answers of the nodes that have the volume, and why others gave none."""
    marks, failures = dict[NodeId, Seen](), dict[str, str]()
    for node in nodes:
        if node.state is NodeState.DOWN:
            failures[node.name] = "it is down"
        elif is_earlier(node):
            failures[node.name] = f"it still runs meshswarm {node.description.meshswarm_version}"
        else:
            try:
                if seen := await _look(comparison.client, node, volume, []):
                    marks[node.id] = seen
            except MeshswarmError as error:  # it matters only if the folder was edited
                failures[node.name] = error.message
    return marks, failures


def _refuse_failures(
    comparison: Comparison, folder: ProjectPath, failures: Mapping[str, str], *, has_others: bool
) -> None:
    """Raise `Unavailable`, unless only some of the volume's copies are on nodes that are down."""
    for name, why in failures.items():
        node, text = comparison.view.find_node(name), f"{name} cannot get the edits in {folder}"
        if has_others and node.state is NodeState.DOWN:
            comparison.tell(warning(f"{text}, since {why}; deploy again when it is back"))
            continue
        is_old = any(map(is_earlier, comparison.view.nodes.values()))
        raise Unavailable(
            f"nothing was changed, since {text}: {why}",
            hint="meshswarm cluster upgrade" if is_old else "meshswarm node ls",
        )


def _tell_of_spared(
    comparison: Comparison,
    folder: ProjectPath,
    outcome: Outcome,
    base: decide.States,
    local: LocalFolder,
) -> None:
    spared = sorted(x for x in outcome.spared if local.states.get(x, base.get(x)) != FOLDER)
    if files := [shown(folder, x) for x in spared if not (x in local.states or local.skips(x))]:
        names = listed(files, most=3)
        comparison.tell(note(f"the volume keeps what this copy of the project lacks: {names}"))
    if files := [shown(folder, x) for x in spared if x in local.states]:
        said = "these files are not sent, since another copy of the project has changed them"
        comparison.tell(note(f"{said}: {listed(files, most=3)}"))


async def _merged(
    comparison: Comparison,
    edits: FolderEdits,
    outcome: Outcome,
    local: LocalFolder,
    found: NodeEdits,
    before: SentFolder,
) -> NodeEdits:
    node, base, wanted = found.node, before.at(found.mark), outcome.sent.at(None)
    edited = [
        x for x in decide.differing(base, wanted) if wanted.get(x) in (None, local.states.get(x))
    ]
    if not edited:
        return found
    paths = decide.paths_to_see(edited, base, wanted)
    if (seen := await _look(comparison.client, node, edits.volume, paths)) is None:
        raise Unavailable(f"{edits.volume} has just left {node.name}", hint="deploy again")
    merge = await asyncio.to_thread(decide.merge, outcome, base, edited, seen, comparison.choice)
    doomed = [edits.shown(x.path) for x in merge.changes if not x.want and x.have != FOLDER]
    if doomed and not seen.can_delete:
        raise Conflict(
            f"nothing was changed, since {node.name} cannot delete {listed(doomed, most=5)}: "
            "it does not run as root beside its engine",
            hint=f"delete the files with `meshswarm exec {edits.users[0]} -- rm FILE`, and deploy "
            "again",
        )
    return evolve(found, merge=merge)


def _conflicts_in_words(edits: FolderEdits, outcome: Outcome, node: NodeEdits) -> Iterator[str]:
    for change in node.merge.conflicts:
        yours = "you have a new version" if change.want else "you have deleted it"
        theirs = "has the app's version" if change.have else "does not have the file"
        if change.path in outcome.disputed and change.have:
            yours = "you have another version" if change.want else "you lack it"
            theirs = "has one that this copy of the project has never had"
        yield f"{edits.shown(change.path)}: {yours}, and {node.node.name} {theirs}"


def _copy_commands(
    edits: FolderEdits, node: NodeEdits, present: Sequence[ServiceSpec]
) -> Iterator[str]:
    """Yield commands that fetch the app's versions of the files."""
    mounts = [(spec, x) for spec in present for x in spec.task.mounts if x.source == edits.volume]
    for change in (change for change in node.merge.conflicts if is_file(change.have)):
        for spec, mount in mounts:
            start = mount.subpath and f"{mount.subpath}/"
            if change.path.startswith(start) and change.path.isprintable():
                there = posixpath.join(mount.target, change.path.removeprefix(start))
                copy = f"{posixpath.basename(change.path)}.app"
                yield shlex.join(["meshswarm", "cp", f"{spec.name}:{there}", copy])
