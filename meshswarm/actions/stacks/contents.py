"""Store the contents of a stack's own configs and secrets, or make the commands for a trial."""

import hashlib

from meshswarm.actions.events import Tell, ignore, info
from meshswarm.actions.files import put, row_of
from meshswarm.actions.stacks.project import in_words
from meshswarm.client import Client
from meshswarm.compose.convert.files import Content
from meshswarm.compose.convert.project_files import has_same_files
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, Denied
from meshswarm.ids import Version
from meshswarm.model.file import (
    OWNER_LABEL,
    Config,
    FileForm,
    FileKind,
    FileUse,
    KeptFile,
    Secret,
    pin_key,
)
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.store.commands import Command, PutConfig, PutSecret, PutSecretsKey
from meshswarm.store.view import Table, View


async def put_files(client: Client, loaded: Loaded, tell: Tell = ignore) -> dict[str, Version]:
    """Store the contents, and return their versions by `KIND/NAME`. Services get them with the
    stack.

    :raises Conflict: if a config or secret with this name exists and does not belong to the stack.
    """
    versions, sent = dict[str, Version](), set[str]()
    for file in loaded.files:
        present = await row_of(client, file.kind, file.name)
        labels = _labels(loaded.spec.name, file, present)
        version = 0 if present is None else present.version
        command = await put(client, file.kind, file.name, file.data, labels, version)
        is_stored = _is_stored(command, present) or has_same_files(file, present)
        if not is_stored:  # `events` would report it as a change
            sent.add(file.name)
            outcome = await client.propose(command)
            version = version if outcome.effects == ((file.name, "unchanged"),) else outcome.index
        versions[pin_key(file.kind, file.name)] = Version(version)
    if taken := [part for part in loaded.taken if any(x.name in sent for x in part.contents)]:
        tell(info(f"sent files of the project: {in_words(taken)}"))
    return versions


def _is_stored(command: Command, present: Config | Secret | None) -> bool:
    match command, present:
        case PutConfig() as new, Config() as old:
            return (new.data, new.labels) == (old.data, old.labels)
        case PutSecret() as sealed, Secret() as kept:
            return (sealed.digest, sealed.labels) == (kept.digest, kept.labels)
    return False


async def has_contents(client: Client, loaded: Loaded, spec: TaskSpec) -> bool:
    """Return whether a task with this spec has the project's present configs and secrets."""
    versions = {(x.kind, x.source): x.version for x in spec.files if x.form is not FileForm.SEED}
    for file in (content for content in loaded.files if (content.kind, content.name) in versions):
        present = await row_of(client, file.kind, file.name)
        if present is None or present.version != versions[file.kind, file.name]:
            return False
        if not await has_content(client, file, present):
            return False
    return True


async def has_content(client: Client, file: Content, present: Config | Secret | None) -> bool:
    """Return whether the cluster's config or secret has the content of the project's file."""
    if present is None:
        return False
    command = await put(client, file.kind, file.name, file.data, dict(present.labels))
    return _is_stored(command, present) or has_same_files(file, present)


def trial_commands(view: View, loaded: Loaded) -> list[Command]:
    """Return commands that imitate `put_files` on a copy of the state, with its errors. Pure.

    New secrets are empty. Present ones are left out, since only managers can tell whether their
    contents differ: see `sealed_again`.
    """
    found: list[Command] = []
    key_id = next(iter(view.secrets_keys), "trial")
    if not view.secrets_keys and any(file.kind is FileKind.SECRET for file in loaded.files):
        found.append(PutSecretsKey(key_id=key_id, sealed_for={}))
    for file in loaded.files:
        if file.kind is FileKind.CONFIG:
            labels = _labels(loaded.spec.name, file, present := view.configs.get(file.name))
            if not has_same_files(file, present):
                found.append(PutConfig(name=file.name, data=file.data, labels=labels))
            continue
        labels = _labels(loaded.spec.name, file, view.secrets.get(file.name))
        if file.name not in view.secrets:
            digest = hashlib.blake2b(file.name.encode(), digest_size=16).digest()
            found.append(
                PutSecret(name=file.name, sealed=b"", digest=digest, key_id=key_id, labels=labels)
            )
    return found


async def sealed_again(client: Client, view: View, loaded: Loaded) -> list[Command]:
    """Return the commands for the stack's present secrets. A manager only encrypts them."""
    return [
        await client.sealed(file.name, file.data)
        for file in loaded.files
        if file.kind is FileKind.SECRET and file.name in view.secrets
    ]


def _labels(stack: str, file: Content, present: Config | Secret | None) -> dict[str, str]:
    """Return the labels to store the file with, unless its name belongs to somebody else."""
    if present is not None and present.labels.get(OWNER_LABEL) != stack:
        raise Conflict(
            f"{file.kind.value} {file.name} exists, and does not belong to stack {stack}",
            hint="use it with `external: true`, or give yours another `name`",
        )
    return {**file.labels, OWNER_LABEL: stack}


async def pinned_seed(client: Client, spec: ServiceSpec, volume: str) -> bytes | None:
    """Return the archive with which the service fills a volume; None if that is not known."""
    target = next(mount.target for mount in spec.task.mounts if mount.source == volume)
    pieces = [await _pinned(client, use) for use in spec.task.files if use.target == target]
    return b"".join(filter(None, pieces)) if pieces and None not in pieces else None


async def _pinned(client: Client, use: FileUse) -> bytes | None:
    """Return a config's content in the version that a service has; None if that is not known."""
    newest = await row_of(client, use.kind, use.source)
    if isinstance(newest, Config) and newest.version == use.version:
        return newest.data
    try:
        kept = await client.row(Table.KEPT_FILES, f"{pin_key(use.kind, use.source)}/{use.version}")
    except Denied:  # a key that may only view sees no earlier contents
        return None
    return kept.data if isinstance(kept, KeptFile) else None
