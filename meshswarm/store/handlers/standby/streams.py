"""Carry out the commands about the volume groups that PostgreSQL streams.

*Invariant:* `sync` does not change during a takeover. So the primary either learns that it may stop
waiting for a standby, or that standby takes over, but never both.
"""

from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.model.network import TASKS, free_address
from meshswarm.model.task import Health, TaskState
from meshswarm.model.volume_group import Copying, CopyState, KeptSnapshot, VolumeGroup
from meshswarm.model.wal import Archive
from meshswarm.store.handlers.standby.mirrors import doubted
from meshswarm.store.handlers.standby.volume_groups import (
    MAX_MESSAGE,
    put_group,
    revised,
    with_sync,
)
from meshswarm.store.lookups.volume_groups import (
    addresses_in,
    find_volume_group,
    sorted_groups,
    standby_addresses,
)
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.volume_groups import (
    DoubtStreams,
    GuideStream,
    ReportArchive,
    ReportServer,
    ReportSync,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import View

MAX_REMARKS = 8

ROUNDS_OF_LOST_LOG = 1 << 32
"""A recovery of the cluster skips this many rounds, more than the lost log entries can have."""


def guide(transaction: Transaction, command: GuideStream) -> Effects:
    """Record the failover candidate, and give each standby an address."""
    view = transaction.view
    row = find_volume_group(view, command.id)
    network = view.networks.get(command.network)
    addresses = addresses_in(view, row, command.network)
    for standby in row.standbys:
        if network is not None and standby.node_id not in addresses:
            taken = {*view.addresses.get(network.name, ()), *standby_addresses(view)}
            taken.update(addresses.values())
            if address := free_address(network.subnet, TASKS, row.id + standby.node_id, taken):
                addresses[standby.node_id] = address
    stream = evolve(
        row.stream,
        candidate=command.candidate,
        network=command.network,
        addresses=dict(sorted(addresses.items())),
        held_ms=0 if command.ends_hold else row.stream.held_ms,
    )
    return put_group(transaction, evolve(row, stream=stream))


def report_sync(transaction: Transaction, command: ReportSync) -> Effects:
    """Begin the next round, with or without a synchronous standby."""
    view = transaction.view
    row = find_volume_group(view, command.id)
    if (row.primary, row.stream.round) != (command.node_id, command.round) or row.takeover:
        raise Conflict(f"this report on {row.title} is outdated")
    standby = row.standby(command.sync)
    if command.sync and (standby is None or standby.state is CopyState.COPYING):
        raise Conflict(f"that node has not reported a copy of {row.title}")
    return put_group(transaction, with_sync(view, row, command.sync))


def report_server(transaction: Transaction, command: ReportServer) -> Effects:
    """Record the remarks, and let new connections pass once the routes lead to the server."""
    view = transaction.view
    row = _owned(view, command)
    own = (task for task in view.tasks_on(row.primary) if task.service_name == row.stream.service)
    running = (
        task.status for task in own if task.is_live and task.status.state is TaskState.RUNNING
    )
    is_routed = any(status.health not in (Health.UNHEALTHY, Health.NOT_READY) for status in running)
    stream = evolve(
        row.stream,
        remarks=tuple(remark[:MAX_MESSAGE] for remark in command.remarks[:MAX_REMARKS]),
        held_ms=0 if is_routed and not row.takeover else row.stream.held_ms,
    )
    return put_group(transaction, evolve(row, stream=stream))


def report_archive(transaction: Transaction, command: ReportArchive) -> Effects:
    """Record the state of the archive."""
    row, told = _owned(transaction.view, command), command.archive
    archive = evolve(told, line=told.line[:64], failure=told.failure[:MAX_MESSAGE])
    if archive.line != row.stream.archive.line:  # the former line will never reach these snapshots
        row = without_archive(transaction.view, row)
    return put_group(transaction, evolve(row, stream=evolve(row.stream, archive=archive)))


def _owned(view: View, command: ReportServer | ReportArchive) -> VolumeGroup:
    row = find_volume_group(view, command.id)
    if not row.policy.streams or (row.primary, row.revision) != (command.node_id, command.revision):
        raise Conflict(f"this report on {row.title} is outdated")
    return row


def without_archive(view: View, row: VolumeGroup) -> VolumeGroup:
    """Return the row after its line has ended, without the snapshots beyond that end."""
    archive = row.stream.archive

    def is_reached(kept: KeptSnapshot) -> bool:
        parts = view.backups[kept.backup].parts if kept.backup in view.backups else ()
        is_of_line = any(part.recovery and part.recovery.line == archive.line for part in parts)
        return kept.is_taken and (kept.position <= archive.position or not is_of_line)

    stream = evolve(row.stream, archive=Archive())
    return evolve(row, stream=stream, kept=tuple(filter(is_reached, row.kept)))


def replace_data(transaction: Transaction, row: VolumeGroup) -> None:
    """Give up the copies and the line of a volume group whose data is about to be restored."""
    row = without_archive(transaction.view, revised(transaction.view, row))
    put_group(transaction, evolve(row, base="", failback_epoch=0))


def doubt_all(transaction: Transaction, _: DoubtStreams) -> Effects:
    """Call no standby synchronous, since lost log entries may have withdrawn it."""
    view = transaction.view
    for row in (group for group in sorted_groups(view) if group.copying is not Copying.UNCONVERTED):
        alone = with_sync(view, row, None)
        if row.mirror is None:
            stream = evolve(alone.stream, round=alone.stream.round + ROUNDS_OF_LOST_LOG)
            alone = evolve(alone, stream=stream)
        else:
            alone = evolve(alone, mirror=doubted(row.mirror, ROUNDS_OF_LOST_LOG))
        standbys = tuple(evolve(standby, offer=None) for standby in alone.standbys)
        put_group(transaction, evolve(alone, standbys=standbys, takeover=None))
    return ()
