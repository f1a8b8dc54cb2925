"""Read and store configs and secrets."""

from collections.abc import Collection, Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.actions.checks.databases import check_databases
from meshswarm.actions.checks.git import check_by_hand
from meshswarm.actions.events import Accepted, Effects, Tell
from meshswarm.actions.services.names import in_project, refuse_undeployed
from meshswarm.actions.waiting.slots import WaitGoal
from meshswarm.actions.waiting.wait import wait
from meshswarm.client import Client
from meshswarm.compose.convert.files import MAX_BYTES
from meshswarm.errors import Denied, Invalid, NotFound
from meshswarm.ids import Version
from meshswarm.model.file import OWNER_LABEL, TEMPLATING, Config, FileKind, Secret
from meshswarm.model.service import ServiceSpec
from meshswarm.store.commands import (
    Command,
    PutConfig,
    PutSecret,
    RemoveConfig,
    RemoveSecret,
    UseNewest,
)
from meshswarm.store.lookups import git
from meshswarm.store.lookups.names import meant
from meshswarm.store.view import Table


async def put(
    client: Client,
    kind: FileKind,
    name: str,
    content: bytes | None,
    labels: dict[str, str],
    version: int | None = None,
    present: Config | Secret | None = None,
) -> Command:
    """Return the command that stores this content.

    With `content` None, the command keeps the content of `present`.
    """
    if content is not None:
        _check_size(kind, name, len(content))
    at = None if version is None else Version(version)
    if content is None and isinstance(present, Secret):
        return PutSecret(
            name=name,
            sealed=present.sealed,
            digest=present.digest,
            key_id=present.key_id,
            labels=labels,
            version=at,
        )
    if content is None:
        assert isinstance(present, Config), "without new content there is an old one"
        content = present.data
    if kind is FileKind.CONFIG:
        return PutConfig(name=name, data=content, labels=labels, version=at)
    return await client.sealed(name, content, labels=labels, version=at)


async def row_of(client: Client, kind: FileKind, name: str) -> Config | Secret | None:
    """Return the config or secret with this name, or None."""
    table = Table.CONFIGS if kind is FileKind.CONFIG else Table.SECRETS
    row = await client.row(table, name)
    assert row is None or isinstance(row, Config | Secret), f"{table} holds {row!r:.50}"
    return row


def _check_size(kind: FileKind, name: str, size: int) -> None:
    """Raise an error if the content is too large, before it is sent, or if a secret is empty.

    Content that is far too large cannot be sent at all. An empty secret means that the command that
    should write it has failed, as in `make-password | ...`.
    """
    if not size and kind is FileKind.SECRET:
        hint = f"printf %s PASSWORD | meshswarm secret create {name} -"
        raise Invalid(f"the content is empty, so secret {name} is not stored", hint=hint)
    if size > MAX_BYTES[kind]:
        raise too_large(kind, name, size)


def too_large(kind: FileKind, name: str, size: int | None) -> Invalid:
    """Return the error for content above the limit. `size` is None if it was not read whole."""
    most = MAX_BYTES[kind]
    return Invalid(
        f"{kind.value} {name} has {size or 'too many'} bytes, and at most {most} are allowed",
        hint="split the content, or put it into the image or a volume",
    )


async def with_templates(
    client: Client, spec: ServiceSpec, skipped: Collection[tuple[FileKind, str]]
) -> ServiceSpec:
    """Return the spec with a mark on each file that is stored as a template, unless `skipped`."""
    uses = list(spec.task.files)
    for number, use in enumerate(uses):
        if (use.kind, use.source) not in skipped:
            with suppress(Denied):  # the role `view` may plan, but not read the labels of secrets
                row = await row_of(client, use.kind, use.source)
                if row is not None and TEMPLATING in row.labels:
                    uses[number] = evolve(use, is_template=True)
    return evolve(spec, task=evolve(spec.task, files=tuple(uses)))


async def find_file(client: Client, kind: FileKind, name: str) -> Config | Secret:
    """Return the config or secret with this name. Raises `NotFound`."""
    row = await row_of(client, kind, name)
    if row is None:
        known = [file_row.name for file_row in await client.files(kind)]
        view = await client.read(Table.STACKS)
        if (full := in_project(view, name, known)) != name:
            return await find_file(client, kind, full)
        refuse_undeployed(view, [name], kind=kind.value)
        hint = meant(name, known, f"meshswarm {kind.value} ls")
        raise NotFound(f"there is no {kind.value} {name!r}", hint=hint)
    return row


async def create_file(
    client: Client, kind: FileKind, name: str, content: bytes, labels: dict[str, str]
) -> Effects:
    """Store a config or secret that does not exist yet."""
    return (await client.propose(await put(client, kind, name, content, labels, 0))).effects


async def update_file(
    client: Client,
    present: Config | Secret,
    content: bytes | None,
    labels: dict[str, str],
    wait_s: float | None,
    tell: Tell,
    *,
    accepts_database_changes: bool = False,
) -> None:
    """Replace the labels, and the content unless it is None. New content is rolled out."""
    kind = FileKind.CONFIG if isinstance(present, Config) else FileKind.SECRET
    command = await put(client, kind, present.name, content, labels, present.version, present)
    if content is not None and OWNER_LABEL in labels:
        check_by_hand(await client.read(Table.STACKS, *git.TABLES), [command], tell)
    if content is not None:
        specs = [service.spec for service in (await client.read(Table.SERVICES)).services.values()]
        users = (x for x in specs if any(use.source == present.name for use in x.task.files))
        new = {(kind, present.name): content}
        await check_databases(
            client, users, tell, contents=new, is_accepted=accepts_database_changes
        )
    effects = (await client.propose(command)).effects
    use = UseNewest(kind=kind, name=present.name)
    done = () if content is None else (await client.propose(use)).effects
    tell(Accepted((*effects, *done)))
    rolled = frozenset(service for service, effect in done if effect != "unchanged")
    if rolled and wait_s is not None:
        await wait(client, WaitGoal(whole=rolled, is_step=True), wait_s, tell)


async def remove_files(client: Client, kind: FileKind, names: Sequence[str]) -> Effects:
    """Remove configs or secrets that no service uses."""
    known = [row.name for row in await client.files(kind)]
    view = await client.read(Table.STACKS)
    remove = RemoveConfig if kind is FileKind.CONFIG else RemoveSecret
    outcomes = [await client.propose(remove(name=in_project(view, name, known))) for name in names]
    return tuple(effect for outcome in outcomes for effect in outcome.effects)
