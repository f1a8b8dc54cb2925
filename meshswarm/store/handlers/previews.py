"""Open previews for keys and for branches, and take them apart when they end.

*Invariant:* a preview's name is free when it begins, so all objects of its stack go with it.
"""

from collections import Counter
from collections.abc import Container, Iterator
from contextlib import suppress

from attrs import evolve

from meshswarm.errors import Conflict, Invalid
from meshswarm.formats.wording import count, listed
from meshswarm.ids import NodeId, digest_id
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.backup import (
    REHEARSAL,
    Opening,
    Origin,
    OriginKind,
    Part,
    PartKind,
    Rehearsal,
    Restore,
    RestorePhase,
)
from meshswarm.model.databases import database_of
from meshswarm.model.git import Folder, GitSource, SourceSpec
from meshswarm.model.given_names import is_given_name
from meshswarm.model.preview import (
    MAX_BRANCHES,
    ClonedMount,
    Preview,
    PreviewPolicy,
    check_name,
    check_policy,
    name_for_branch,
)
from meshswarm.model.stack import Stack
from meshswarm.model.volume_backup import VOLUME_NAME
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.commands import RemoveStack
from meshswarm.store.handlers import files, services
from meshswarm.store.handlers.git import sources
from meshswarm.store.handlers.standby.volume_groups import keep_snapshot
from meshswarm.store.lookups.backups import data_name
from meshswarm.store.lookups.git import find_source
from meshswarm.store.lookups.images import engine_nodes
from meshswarm.store.lookups.owners import VOLUME, Owners
from meshswarm.store.lookups.previews import check_clone_node, preview_named, previews_in
from meshswarm.store.lookups.stack_revisions import revisions_of
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volume_transfers import is_lost, name_of
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.backups import OpenPreview
from meshswarm.store.topics.git import PutSource, RecordBranches, RemoveSource
from meshswarm.store.topics.volume_groups import KeepSnapshot
from meshswarm.store.transaction import Transaction
from meshswarm.store.versions import is_earlier
from meshswarm.store.view import Table, View

KEPT_ENDED = 32
"""How many ended previews stay listed."""

BRANCH_POLL_S = 60.0
"""How often the source of a branch polls by itself. Its parent tells it of each commit."""

_WITH_PREVIEWS = (0, 7)


def open_preview(transaction: Transaction, command: OpenPreview) -> Effects:
    """Begin a preview, or renew it. The effect has the id of its opening."""
    row = _open(transaction, command.name, Preview(policy=command.policy))
    return ((row.id, "open"),)


def _open(transaction: Transaction, name: str, preview: Preview) -> Restore:
    """Write the opening. An error leaves the state as it is."""
    view, policy = transaction.view, preview.policy
    check_policy(policy)
    check_name(policy, name)
    row = preview_named(view, name) or _begin(transaction, name, preview)
    assert row.opening is not None, "a preview is an opening"
    assert row.preview is not None, "the opening is a preview"
    if not row.phase.is_open:
        raise Conflict(f"the last preview {name} is still being removed", hint="try again")
    if _owner_of(row.preview) != _owner_of(preview) or row.preview.branch != preview.branch:
        raise Conflict(f"the preview {name} belongs to another key or branch")
    opening = evolve(
        row.opening,
        until_ms=view.clock_ms + 1_000 * policy.idle_s,
        preview=evolve(row.preview, policy=policy),
    )
    transaction.put_row(Table.RESTORES, row.id, row := evolve(row, opening=opening))
    return row


def _owner_of(preview: Preview) -> tuple[object, ...]:
    return preview.source, *preview.policy.terms


def _begin(transaction: Transaction, name: str, preview: Preview) -> Restore:
    """Return a new opening, after asking for the snapshot that it clones."""
    view, policy = transaction.view, preview.policy
    _check_free(view, name)
    others = [
        row.title for row, other in previews_in(view) if _owner_of(other) == _owner_of(preview)
    ]
    if len(others) >= policy.limit:
        raise Conflict(
            f"the limit of {count(policy.limit, 'preview')} is reached",
            hint=f"remove one, as with `meshswarm stack rm {others[0]}`",
        )
    group = _group_of(view, policy.data_of) if policy.data_of else None
    node_id = _node_for(view, name, group)
    row = Restore(
        id=digest_id("preview", name, view.index)[:8],
        title=name,
        backup="",
        node_id=node_id,
        is_joint=True,
        started_at_ms=view.clock_ms,
    )
    if group is not None and (clones := _clones(view, name, policy.data_of, group)):
        ((kept, _),) = keep_snapshot(transaction, KeepSnapshot(id=group.id, label=REHEARSAL))
        key, kind = f"{group.id}/{kept}", OriginKind.SNAPSHOT
        row = evolve(
            row,
            backup=f"a clone of {policy.data_of}",
            origin=Origin(kind=kind, node_id=node_id, key=key, at_ms=view.clock_ms),
            parts=tuple(Part(kind=PartKind.DATA, name=volume) for volume in clones),
            sources=clones,
        )
        preview = evolve(preview, unnamed=tuple(_unnamed(view, name, policy.data_of, clones)))
    ended = (x for x in view.restores.values() if x.preview and x.phase is RestorePhase.OVER)
    for old in sorted(ended, key=lambda old: (old.ended_at_ms, old.id))[:-KEPT_ENDED]:
        transaction.drop_row(Table.RESTORES, old.id)
    return evolve(row, opening=Opening(stack=name, rehearsal=Rehearsal(specs=()), preview=preview))


def _check_free(view: View, name: str) -> None:
    """Raise `Conflict` if the cluster has anything of a stack with this name, or expects one."""
    names = {
        *(*view.stacks, *view.git_stacks, *view.git_sources, *view.service_ids),
        *(*view.configs, *view.secrets, *view.held_volumes, *view.declared_networks),
        *(row.name for row in view.owners.values()),
        *(job.spec.name for job in view.jobs.values()),
        *(volume for held in view.held_volumes.values() for volume in places_of(held)),
        *(x for key in view.members.values() if not key.is_removed for x in key.access.stacks),
        *(stack for source in view.git_sources.values() for stack in source.spec.access.stacks),
    }
    if name in names or revisions_of(view, name) or any(x.startswith(f"{name}_") for x in names):
        raise Conflict(
            f"the name {name} belongs to a stack that is not a preview", hint="choose another name"
        )


def _group_of(view: View, stack: str) -> VolumeGroup:
    own = {service.spec.name for service in view.services_of(stack)}
    groups = [row for row in sorted_groups(view) if own & {*row.services} and not row.is_ended]
    if len(groups) != 1 or groups[0].mirror is None:
        raise Conflict(
            f"no single mirrored volume group has the data of stack {stack}, so it has no clones",
            hint="deploy that stack with `x-meshswarm: {standby: auto}`: meshswarm help previews",
        )
    return groups[0]


def _node_for(view: View, name: str, group: VolumeGroup | None) -> NodeId:
    """Return the group's primary, or without a group the fitting node with the fewest previews."""
    if group is not None and is_lost(view, group.primary):
        raise Conflict(f"{group.title} is on {name_of(view, group.primary)}, which is down")
    nodes = [view.nodes[group.primary]] if group else engine_nodes(view)
    amounts, reasons = Counter(row.node_id for row, _ in previews_in(view)), []
    left = (row for row in view.restores.values() if row.phase is RestorePhase.LEFT)
    untidy = {row.node_id for row in left if row.title == name}
    for node in sorted(nodes, key=lambda node: (amounts[node.id], node.name)):
        try:
            check_clone_node(node)
        except Conflict as error:
            reasons.append(error.message)
            continue
        if is_earlier(node, _WITH_PREVIEWS):
            reasons.append(f"{node.name} needs an upgrade")
        elif node.id in untidy:
            reasons.append(f"{node.name} has yet to delete the last preview {name}")
        else:
            return node.id
    why = listed(reasons, "; ", most=3) or "none runs containers"
    raise Conflict(f"no node can run the preview: {why}", hint="meshswarm node ls")


def _clones(view: View, name: str, stack: str, group: VolumeGroup) -> dict[str, str]:
    """Return the stack's volumes in the group, by their names in the preview.

    A folder with files of the project comes from the branch instead, unless a database lies there.
    """
    specs = [service.spec for service in view.services_of(stack)]
    of_project = {
        mount.source
        for spec in specs
        for mount in spec.task.mounts
        if mount.project_path and not database_of(spec.task)
    }
    owners = Owners(view)
    own = (x for x in group.names if x not in of_project and owners.of(VOLUME, x) == stack)
    return {f"{name}_{volume.removeprefix(f'{stack}_')}": volume for volume in own}


def _unnamed(view: View, name: str, stack: str, clones: dict[str, str]) -> Iterator[ClonedMount]:
    cloned = {original: volume for volume, original in clones.items()}
    for spec in (service.spec for service in view.services_of(stack)):
        for mount in spec.task.mounts:
            volume = cloned.get(data_name(mount, f"{spec.name}.1"))
            if volume and is_given_name(mount.source or "", spec.name, mount.target):
                service = name + spec.name.removeprefix(stack)
                yield ClonedMount(service=service, target=mount.target, volume=volume)


# --- the end of a preview -------------------------------------------------------------------------


def remove_stack(transaction: Transaction, command: RemoveStack) -> Effects:
    """Remove a stack. A preview goes with its data."""
    row = preview_named(transaction.view, command.name)
    if row is None:
        return services.remove_stack(transaction, command)
    names = [service.spec.name for service in transaction.view.services_of(row.title)]
    if row.phase.is_open:
        _end(transaction, row)
    return tuple((name, "removed") for name in names)


def _end(transaction: Transaction, row: Restore) -> None:
    ended = taken_apart(transaction, evolve(row, phase=RestorePhase.CLEANING))
    transaction.put_row(Table.RESTORES, row.id, ended)


def taken_apart(transaction: Transaction, row: Restore) -> Restore:
    """Remove the preview's stack, files and git source. Return the row with all of its volumes."""
    name = row.title
    if (source := transaction.view.git_sources.get(name)) and source.spec.branch_of:
        sources.remove_source(transaction, RemoveSource(name=name))
    _remove_with_files(transaction, row)
    view = transaction.view
    for digest, image in sorted(view.images.items()):
        if (kept := tuple(x for x in image.names if x.stack != name)) != image.names:
            transaction.put_row(Table.IMAGES, digest, evolve(image, names=kept))
    return _with_volumes(view, row)


def _remove_with_files(transaction: Transaction, row: Restore) -> None:
    """Remove the preview's stack, and those of its files that no other stack uses."""
    view, name = transaction.view, row.title
    owners = Owners(view)
    # A deploy that was refused has stored its files, but made no stack that lists them.
    configs = sorted(key for key in view.configs if owners.of("config", key) == name)
    secrets = sorted(key for key in view.secrets if owners.of("secret", key) == name)
    if (stack := view.stacks.get(name)) is not None:
        transaction.put_stack(evolve(stack, configs=(), secrets=()))
    if stack is not None or revisions_of(view, name):
        services.remove_stack(transaction, RemoveStack(name=name))
    bare = Stack(name=name, version=row.version, created_at_ms=0, updated_at_ms=0)
    singles = [evolve(bare, configs=(key,)) for key in configs]
    singles += (evolve(bare, secrets=(key,)) for key in secrets)
    for single in singles:
        with suppress(Conflict):  # the file stays for the stack that uses it
            files.drop_own(transaction, single, None)


def _with_volumes(view: View, row: Restore) -> Restore:
    owners = Owners(view)
    known = {volume for held in view.held_volumes.values() for volume in places_of(held)}
    known |= {owner.name for owner in view.owners.values() if owner.kind == VOLUME}
    named = (x for x in known if x.startswith(f"{row.title}_") and VOLUME_NAME.fullmatch(x))
    own = {volume for volume in named if owners.of(VOLUME, volume) == row.title}
    return evolve(row, empties=tuple(sorted({*row.empties, *own} - {x.name for x in row.parts})))


def forget(transaction: Transaction, row: Restore) -> None:
    """Free the name of a preview whose tasks are gone."""
    view = transaction.view
    owners = Owners(view)
    for key, held in sorted(view.held_volumes.items()):
        if owners.by_name(held.service) == row.title:
            transaction.drop_row(Table.HELD_VOLUMES, key)
    for key, owner in sorted(view.owners.items()):
        if owner.stack == row.title:
            transaction.drop_row(Table.OWNERS, key)


# --- the branches of a git source -----------------------------------------------------------------


def record_branches(transaction: Transaction, command: RecordBranches) -> Effects:
    """Give each branch with a new commit its preview, and end the previews of deleted branches."""
    view, heads = transaction.view, command.heads
    source = find_source(view, command.name)
    if (policy := source.spec.previews) is None or source.listed != command.listed:
        raise Conflict(f"git source {source.name} has changed since its branches were read")
    if len(heads) > MAX_BRANCHES:
        raise Invalid(f"more than {MAX_BRANCHES} branches match {source.spec.preview_branches}")
    _update_followed(transaction, source, policy, heads)
    seen, waiting = source.branches, {}
    if seen is None:  # old branches must not take all previews away from the next push
        seen = heads if len(heads) > policy.limit else {}
    for branch in sorted(branch for branch, commit in heads.items() if seen.get(branch) != commit):
        try:
            _follow(transaction, source, policy, branch)
        except (Conflict, Invalid) as error:
            waiting[branch] = error.message
    done = {branch: commit for branch, commit in heads.items() if branch not in waiting}
    if (done, waiting) != (source.branches, source.waiting):
        changed = evolve(source, branches=done, waiting=waiting, listed=view.index)
        transaction.put_row(Table.GIT_SOURCES, source.name, changed)
    return ()


def _update_followed(
    transaction: Transaction, source: GitSource, policy: PreviewPolicy, branches: Container[str]
) -> None:
    view = transaction.view
    for row, preview in previews_in(view):
        if preview.source != source.name or not row.phase.is_open:
            continue
        if preview.branch not in branches:
            _end(transaction, row)
        elif row.title in view.git_sources:  # it gets the parent's present URL and login
            spec = _source_for(source, policy, preview.branch)
            sources.put_source(transaction, PutSource(spec=spec))


def _follow(
    transaction: Transaction, parent: GitSource, policy: PreviewPolicy, branch: str
) -> None:
    """Open or renew a branch's preview, and let its source poll. An error changes nothing."""
    spec = _source_for(parent, policy, branch)
    sources.check_source(transaction.view, spec)
    _open(transaction, spec.name, Preview(policy=policy, source=parent.name, branch=branch))
    sources.put_source(transaction, PutSource(spec=spec))
    own = transaction.view.git_sources[spec.name]
    transaction.put_row(Table.GIT_SOURCES, own.name, evolve(own, asked=own.asked + 1))


def _source_for(parent: GitSource, policy: PreviewPolicy, branch: str) -> SourceSpec:
    """Return the source of a branch. It has neither the rights nor the SOPS key of its parent."""
    name, folders = name_for_branch(policy, branch), parent.spec.folders
    path = next((x.path for x in folders if x.stack == policy.data_of), folders[0].path)
    return SourceSpec(
        name=name,
        url=parent.spec.url,
        branch=branch,
        folders=(Folder(stack=name, path=path, is_named=True, preview_host=policy.host_of(name)),),
        access=Access(role=AccessRole.DEPLOY, stacks=(name,)),
        login=parent.spec.login,
        poll_s=max(parent.spec.poll_s, BRANCH_POLL_S),
        build_on=parent.spec.build_on,
        has_own_key=True,
        branch_of=parent.name,
    )
