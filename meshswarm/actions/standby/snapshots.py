"""Keep snapshots of volume groups, by hand and before each release, and return to them."""

import math
from collections.abc import AsyncIterator, Collection, Iterable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, info, warning
from meshswarm.actions.standby.takeovers import follow
from meshswarm.client import Client
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.errors import Conflict, Denied, NotFound, WaitTimedOut
from meshswarm.formats.text_codes import BEFORE_DEPLOY
from meshswarm.formats.wording import listed, seconds
from meshswarm.ids import Version
from meshswarm.model.backup import Opening, Restore
from meshswarm.model.file import pin_key
from meshswarm.model.postgres import Goal
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume_group import KeptSnapshot, VolumeGroup
from meshswarm.reports.wording import instant
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.handlers.standby.volume_groups import find_kept
from meshswarm.store.lookups.stack_revisions import latest_revision, revisions_of
from meshswarm.store.lookups.streams import streamed
from meshswarm.store.lookups.volume_groups import members_of, sorted_groups
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.topics.volume_groups import DropSnapshot, KeepSnapshot
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.backups.opening import opened
lazy from meshswarm.features.backup.decide.copies import snapshot_name

TAKE_S = 30.0
"""How long a primary may take for a snapshot."""


class NoSnapshot(Conflict):
    """A deploy cannot take its snapshot now."""


async def keep(client: Client, view: View, row: VolumeGroup, command: KeepSnapshot) -> str:
    """Take a snapshot of the volume group, and return its name.

    :raises Conflict: if the primary cannot take it now. It is then not taken later either, when the
        data may be another.
    """
    primary = name_of(view, row.primary)
    if is_lost(view, row.primary):
        raise Conflict(f"{row.title} is on {primary}, which is down", hint="meshswarm volume ls")
    ((name, _),) = (await client.propose(command)).effects

    def step(_: View, now: VolumeGroup) -> str:
        return "" if find_kept(now, name).is_taken else now.obstacle or "its node does not answer"

    try:
        await follow(client, row, step, TAKE_S, ignore)
    except WaitTimedOut as error:
        await client.propose(DropSnapshot(id=row.id, name=name))
        raise Conflict(
            f"{primary} has not taken a snapshot within {seconds(TAKE_S)}",
            details=[error.message],
            hint="meshswarm doctor",
        ) from None
    return name


def newer_volumes(row: VolumeGroup, kept: KeptSnapshot) -> list[str]:
    """Return the volumes that have joined the volume group since the snapshot."""
    return [name for name in row.names if name not in kept.names]


def loss_in_words(row: VolumeGroup, kept: KeptSnapshot) -> str:
    """Return the sentence that says what a return to the snapshot gives up."""
    newer = listed(newer_volumes(row, kept))
    return (
        f"{row.title} returns to its state of {instant(kept.at_ms)}, without all later writes; "
        f"{newer and f'{newer} came later, and will be empty; '}the present data is retained"
    )


@asynccontextmanager
async def replayed(
    client: Client, snapshots: Iterable[tuple[VolumeGroup, str]], tell: Tell
) -> AsyncIterator[None]:
    """Let the primaries of streamed volume groups have these snapshots ready during the block."""
    async with AsyncExitStack() as stack:
        for row, name in (snapshot for snapshot in snapshots if snapshot[0].policy.streams):
            view, kept = await client.read(Table.BACKUPS, Table.SERVICES), find_kept(row, name)
            saved = view.backups[kept.backup].parts if kept.backup in view.backups else ()
            if not (
                parts := tuple(part for part in saved if part.name in row.names and part.snapshot)
            ):
                raise Conflict(f"the backup for this snapshot of {row.title} is gone")
            service = view.service_named(row.stream.service)
            plan = Restore(
                id="",
                title=row.title,
                backup=kept.backup,
                node_id=row.primary,
                parts=parts,
                slots=parts[0].slots,
                opening=Opening(stack=(service.spec.stack if service else kept.stack) or ""),
                goal=Goal(at_ms=kept.at_ms, position=kept.position, snapshot=name),
            )
            await stack.enter_async_context(opened(client, plan, tell))
        yield


# --- releases -----------------------------------------------------------------------------------


def volume_groups_of_stack(view: View, stack: str) -> list[VolumeGroup]:
    """Return the volume groups with which a service or job of the stack moves."""
    rows = (row for row in sorted_groups(view) if row.names)
    return [row for row in rows if any(member.stack == stack for member in members_of(view, row))]


def is_release(view: View, spec: ServiceSpec, versions: Mapping[str, Version]) -> bool:
    """Return whether the spec starts other tasks, given the newest versions of files."""
    if (present := view.service_named(spec.name)) is None:
        return True
    return not is_as_asked(spec.task, present.spec.task) or any(
        versions.get(pin_key(use.kind, use.source), use.version) != use.version
        for use in present.spec.task.files
    )


def keeps_standby(row: VolumeGroup, specs: Iterable[ServiceSpec]) -> bool:
    """Return whether the group remains, with its snapshots, once its stack has these specs."""
    own = [spec for spec in specs if spec.name in row.services]
    is_alike = any(spec.standby for spec in own) and bool(streamed(own)) == row.policy.streams
    return is_alike or not any(volumes_in(spec, 1) for spec in own)


async def before_deploy(
    client: Client, view: View, stack: StackSpec, versions: Mapping[str, Version], tell: Tell
) -> None:
    """Snapshot the stack's volume groups if the deploy starts tasks, which may migrate data.

    :raises Conflict: if a snapshot cannot be taken.
    """
    if not volume_groups_of_stack(view, stack.name):
        return
    if not any(is_release(view, spec, versions) for spec in stack.services):
        return
    view = await client.read(*_TABLES)
    for row in volume_groups_of_stack(view, stack.name):
        try:
            if keeps_standby(row, [*stack.services, *(job.service for job in stack.jobs)]):
                await _before_release(client, view, row, stack.name, BEFORE_DEPLOY, tell)
        except (Conflict, Denied, NotFound) as error:
            if row.policy.streams:  # it needs backups and a server, which this deploy may repair
                tell(warning(f"{row.title} gets no snapshot before this deploy: {error.sentence}"))
                continue
            raise NoSnapshot(
                f"no service was changed, since {row.title} gets no snapshot to return to",
                details=[error.message, *error.details],
                hint="try again, or deploy with --no-snapshot",
            ) from None


async def before_update(
    client: Client, view: View, specs: Sequence[ServiceSpec], tell: Tell
) -> None:
    """Snapshot the groups whose services get other tasks. A failure is only a warning, since an
    update by hand may be the repair."""
    changed = {spec.name: spec for spec in specs if view.volume_sets and is_release(view, spec, {})}
    for row in sorted_groups(view):
        if names := [name for name in row.services if name in changed]:
            stack, label = changed[names[0]].stack or "", f"before an update of {names[0]}"
            try:
                await _before_release(client, await client.read(*_TABLES), row, stack, label, tell)
            except (Conflict, Denied, NotFound) as error:
                tell(warning(f"{row.title} gets no snapshot before this update: {error.message}"))


_TABLES = (
    *(Table.NODES, Table.SERVICES, Table.JOBS),
    *(Table.STACKS, Table.STACK_REVISIONS, Table.VOLUME_SETS),
)


async def _before_release(
    client: Client, view: View, row: VolumeGroup, stack: str, label: str, tell: Tell
) -> None:
    """Take a release's snapshot. It belongs to the stack's revision only if the group's services
    still run as that says, so that a rollback never pairs it with other code."""
    command = KeepSnapshot(id=row.id, label=label, stack_revision=1)
    if (revision := latest_revision(view, stack)) is not None:
        recorded = {spec.name: spec.task for spec in revision.spec.services}
        members = (member for member in members_of(view, row) if member.name in recorded)
        if all(is_as_asked(recorded[member.name], member.task) for member in members):
            command = evolve(command, stack=stack, stack_revision=revision.number)
    name = snapshot_name(row, await keep(client, view, row, command))
    tell(info(f"took a snapshot of {row.title}: {name}"))


def snapshots_for(
    view: View, stack: StackSpec, number: int
) -> list[tuple[VolumeGroup, KeptSnapshot]]:
    """Return each volume group of the stack with its data from the end of this revision.

    :raises Conflict: if a group has no such snapshot, or the stack has no group.
    """
    found = []
    # A volume group outlasts `stack rm`, after which the numbers of revisions begin again.
    revisions = revisions_of(view, stack.name)
    began_ms = {revision.number: revision.created_at_ms for revision in revisions}
    for row in volume_groups_of_stack(view, stack.name):
        own = {
            snapshot.stack_revision: snapshot
            for snapshot in row.kept
            if snapshot.stack == stack.name
            and snapshot.is_taken
            and snapshot.at_ms >= began_ms.get(snapshot.stack_revision, math.inf)
        }
        own |= {
            revision.number: snapshot
            for revision in revisions
            for snapshot in row.kept
            if snapshot.is_taken and snapshot.label == BEFORE_DEPLOY
            if 0 < revision.found_at_ms <= snapshot.at_ms <= revision.created_at_ms
        }
        if number not in own or not keeps_standby(row, stack.services):
            raise Conflict(
                f"{row.title} has no snapshot from the end of stack revision {number}",
                details=_revisions_in_words(own),
                hint="meshswarm backup ls",
            )
        protected = {
            name for service in stack.services if service.standby for name in volumes_in(service, 1)
        }
        if joined := sorted(protected.intersection(newer_volumes(row, own[number]))):
            raise Conflict(
                f"{joined[0]} changed its volume group after revision {number}, and would be empty",
                hint="leave --with-data out, or restore a backup: meshswarm help restore",
            )
        found.append((row, own[number]))
    if not found:
        raise Conflict(
            f"stack {stack.name} has no volume with a standby, and so no snapshots",
            hint="leave --with-data out, or restore a backup: meshswarm help restore",
        )
    return found


def _revisions_in_words(numbers: Collection[int]) -> list[str]:
    return (
        [f"it has one for {listed([str(number) for number in sorted(numbers)])}"] if numbers else []
    )
