"""Choose the repository, once every node has shown that it can use it."""

import asyncio
import secrets
from typing import Any

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, info, warning
from meshswarm.client import Client
from meshswarm.errors import NOTHING_CHANGED, Conflict, Invalid, MeshswarmError, Unavailable
from meshswarm.features.backup.decide.addresses import kind_of, shown
from meshswarm.features.backup.repository import ordered
from meshswarm.formats import codec, cron
from meshswarm.model.backup import SEALED_REPOSITORY, BackupPlan
from meshswarm.model.backup_messages import CHECK, OPEN, Credentials, Opened, OpenOrder, Repository
from meshswarm.model.node import Node, NodeRole
from meshswarm.store.lookups.backups import TABLES, find_plan, is_held, plan_of
from meshswarm.store.lookups.volume_transfers import is_lost
from meshswarm.store.topics.backups import EndHold, PutBackupPlan
from meshswarm.store.view import View

CHECKS_AT_ONCE = 8


async def enable(
    client: Client, repository: Repository, *, tell: Tell = ignore, **settings: Any
) -> None:
    """Back up to this repository, whose password is the user's passphrase. Create it if needed.

    `settings` are attributes of `BackupPlan`. The others keep their present values.
    """
    view, url = await client.read(*TABLES), shown(repository.url)
    blank = BackupPlan(
        repository=url,
        repository_id="",
        series=secrets.token_hex(8),
        sealed=b"",
        key_id="",
        is_held=is_held(view),
    )
    plan = _changed(plan_of(view) or blank, {**settings, "is_enabled": True})
    check_passphrase(repository.password)
    first, *others = _nodes(view, tell)
    order = OpenOrder(repository=repository, series=plan.series)
    try:
        answer = await ordered(await client.reach(first.id), OPEN, order)
    except MeshswarmError as error:
        error.where = f"node {first.name}"
        raise
    opened = codec.decode(answer, Opened, lenient=True)
    if opened.is_new:
        tell(info(f"created the repository {url}"))
    if opened.repository.known_hosts != repository.known_hosts:
        key = opened.repository.known_hosts.decode(errors="replace").strip()
        tell(info(f"from now on the server must have this key: {key}"))
    await _check_nodes(client, others, opened)
    credentials = Credentials(repository=opened.repository, passphrase=repository.password)
    secret = await client.sealed(SEALED_REPOSITORY, codec.encode(credentials))
    if view.backups and plan.repository_id != opened.repository_id:
        tell(warning(f"the backups in {plan.repository} stay there, but are no longer listed"))
    plan = evolve(plan, repository=url, repository_id=opened.repository_id)
    await client.propose(
        PutBackupPlan(plan=evolve(plan, sealed=secret.sealed, key_id=secret.key_id))
    )
    if kind_of(repository.url) == "local" and not others:
        tell(warning(f"unless {url} is on other storage, the backups are lost with {first.name}"))


def check_passphrase(passphrase: bytes) -> None:
    """Raise `Invalid` for a passphrase that plain restic would read differently from a file."""
    text = passphrase.decode(errors="replace")
    if text != text.strip() or not text.isprintable() or text.encode() != passphrase:
        raise Invalid(
            "the passphrase must be printable text in UTF-8, without spaces at its ends",
            hint="make one with `openssl rand -base64 24 > passphrase.txt`",
        )


async def change(client: Client, **settings: Any) -> None:
    """Change these attributes of the plan, and keep its repository."""
    plan = find_plan(await client.read(*TABLES))
    await client.propose(PutBackupPlan(plan=_changed(plan, settings)))


async def resume(client: Client) -> bool:
    """End the hold of a restored cluster. Return whether the cluster has a repository."""
    if plan_of(await client.read(*TABLES)) is None:
        await client.propose(EndHold())
        return False
    await change(client, is_held=False)
    return True


def _changed(plan: BackupPlan, settings: dict[str, Any]) -> BackupPlan:
    plan = evolve(plan, **settings)
    hint = None
    try:
        cron.zone_named(plan.timezone)
        hint = "`0 4 * * *` means each day at 04:00"
        for schedule in filter(None, (plan.schedule, plan.drills)):
            cron.check(schedule, plan.timezone)
    except cron.BadSchedule as error:
        raise Invalid(f"the schedule is not valid: {error}", hint=hint) from error
    return plan


def _nodes(view: View, tell: Tell) -> list[Node]:
    """Return the nodes that are up, a manager first: only managers may see the passphrase."""
    found = []
    for node in view.servers():
        if is_lost(view, node.id):
            tell(warning(f"{node.name} is down, so its access to the repository was not checked"))
        else:
            found.append(node)
    if all(node.role is not NodeRole.MANAGER for node in found):
        raise Unavailable("no manager is ready", hint="meshswarm node ls")
    return sorted(found, key=lambda node: node.role is not NodeRole.MANAGER)


async def _check_nodes(client: Client, nodes: list[Node], opened: Opened) -> None:
    faults, turns = list[str](), asyncio.Semaphore(CHECKS_AT_ONCE)

    async def check(node: Node) -> None:
        try:
            async with turns:
                answer = await ordered(await client.reach(node.id), CHECK, opened.repository)
            if codec.decode(answer, str) != opened.repository_id:
                faults.append(f"{node.name}: it sees another repository there")
        except MeshswarmError as error:
            faults.append(f"{node.name}: {error.sentence}")

    async with asyncio.TaskGroup() as group:
        for node in nodes:
            group.create_task(check(node), name="check the repository")
    if faults:
        is_path = kind_of(opened.repository.url) == "local"
        raise Conflict(
            f"some nodes cannot use the repository; {NOTHING_CHANGED} in the cluster",
            details=sorted(faults)[:20],
            hint="a path must be the same storage on all nodes, such as NFS" if is_path else None,
        )
