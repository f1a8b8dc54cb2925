"""Carry out commands about configs and secrets, and choose the content that each service gets.

A service names a config. When the service is created or changed, the store pins the config's
present content, so a revision always means the same bytes. Replaced content is kept as long as a
revision uses it (`KeptFile`).
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable

from attrs import evolve

from meshswarm.answers import FileRow
from meshswarm.entry.services import tls_secrets
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound
from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId, ServiceId, Version
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import (
    OF_ONE_OFF,
    Config,
    FileKind,
    FileUse,
    KeptFile,
    Secret,
    SecretsKey,
    pin_key,
)
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.stack import Stack, StackSpec
from meshswarm.store.commands import PutSecret, PutSecretsKey, RemoveConfig, RemoveSecret
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.docker_objects import ReleaseFile
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import View, revision_key

MAX_SECRETS = 10_000
"""How many secrets the cluster may have. Further ones are refused."""

MAX_SECRET_BYTES = 500_000
"""The largest content of a secret. Larger ones are refused."""

SEAL_BYTES = 100
"""How much encryption may add to a secret's content."""

MAX_FILES = 100
"""How many configs and secrets a service may use."""


# --- what commands do -------------------------------------------------------------------------


def put_secret(transaction: Transaction, command: PutSecret) -> Effects:
    """Create or replace one secret."""
    view, name = transaction.view, command.name
    present = view.secrets.get(name)
    if command.version is not None:
        check_version(FileKind.SECRET, name, present, command.version)
    if len(command.sealed) > MAX_SECRET_BYTES + SEAL_BYTES:
        raise Invalid(f"secret {name} is too large; at most {MAX_SECRET_BYTES} bytes are kept")
    if command.key_id not in view.secrets_keys:
        raise Conflict(f"secret {name} was sealed with a key that the cluster does not have")
    if present is None:
        if len(view.secrets) >= MAX_SECRETS:
            raise Invalid(f"the cluster has {MAX_SECRETS} secrets, its limit")
        created_at_ms, effect = view.clock_ms, "created"
    elif present.digest == command.digest and present.labels == command.labels:
        return ((name, "unchanged"),)
    else:
        created_at_ms, effect = present.created_at_ms, "updated"
        keep_pinned(transaction, present)
    transaction.put_secret(
        Secret(
            name=name,
            sealed=command.sealed,
            digest=command.digest,
            key_id=command.key_id,
            labels=command.labels,
            version=Version(view.index),
            created_at_ms=created_at_ms,
            updated_at_ms=view.clock_ms,
        )
    )
    return ((name, effect),)


def put_secrets_key(transaction: Transaction, command: PutSecretsKey) -> Effects:
    """Store the first key for secrets, or add copies of it. Another key is refused."""
    view = transaction.view
    present = view.secrets_keys.get(command.key_id)
    if view.secrets_keys and present is None:
        raise Conflict("the cluster has a key for secrets already")
    if present is None:
        present = SecretsKey(id=command.key_id, sealed_for={}, created_at_ms=view.clock_ms)
    added = dict(command.sealed_for) | dict(present.sealed_for)
    transaction.put_secrets_key(evolve(present, sealed_for=added))
    return (("secrets key", "updated"),)


def remove_config(transaction: Transaction, command: RemoveConfig) -> Effects:
    """Delete a config that no service uses."""
    return _remove(transaction, FileKind.CONFIG, command.name)


def remove_secret(transaction: Transaction, command: RemoveSecret) -> Effects:
    """Delete a secret that no service uses."""
    return _remove(transaction, FileKind.SECRET, command.name)


def release_file(transaction: Transaction, command: ReleaseFile) -> Effects:
    """Delete a config or secret that only the tasks of removed services may still use."""
    view, kind, name = transaction.view, command.kind, command.name
    present = {
        view.services[service_id].spec.name for service_id in services_using(view, kind, name)
    }
    used_by = users_of(view, kind, name)
    if used_by & present:
        raise _in_use(kind, name, used_by & present)
    if not used_by or view.file(kind, name) is None:
        return _remove(transaction, kind, name)
    _drop(transaction, kind, name)
    return ((name, "removed"),)


def _remove(transaction: Transaction, kind: FileKind, name: str) -> Effects:
    """Delete the row and all kept contents. Earlier revisions that use them cannot be restored any
    more."""
    view = transaction.view
    if view.file(kind, name) is None:
        raise NotFound(f"there is no {kind.value} {name!r}", hint=f"meshswarm {kind.value} ls")
    if used_by := users_of(view, kind, name) | _routes_using(view, kind)[name]:
        raise _in_use(kind, name, used_by)
    _drop(transaction, kind, name)
    for version in sorted(view.pins.get(pin_key(kind, name), ())):
        transaction.drop_kept_file(f"{pin_key(kind, name)}/{version}")
    return ((name, "removed"),)


def drop_all(transaction: Transaction) -> None:
    """Delete all configs and secrets. The last tasks of removed services keep their contents."""
    view = transaction.view
    for kind, names in ((FileKind.CONFIG, view.configs), (FileKind.SECRET, view.secrets)):
        for name in sorted(names):
            _drop(transaction, kind, name)


def _in_use(kind: FileKind, name: str, used_by: Collection[str]) -> Conflict:
    users = first_few(sorted(used_by), 5)
    return Conflict(
        f"{kind.value} {name} is in use by {users}",
        hint="remove it from those services first, or remove them",
    )


def check_version(
    kind: FileKind, name: str, present: Config | Secret | None, wanted: Version
) -> None:
    """Raise `Conflict` unless the row has the wanted version. 0 means that the row must not
    exist."""
    if present is None and wanted == 0:
        return
    if present is None:
        raise Conflict(f"{kind.value} {name} is gone, not at {wanted}")
    if wanted == 0:
        raise Conflict(
            f"there is a {kind.value} {name} already",
            hint=f"meshswarm {kind.value} update {name} FILE",
        )
    if present.version != wanted:
        raise Conflict(f"{kind.value} {name} is at version {present.version}, not at {wanted}")


# --- configs and secrets of a stack -----------------------------------------------------------


def check_own(view: View, spec: StackSpec) -> None:
    """Raise `Conflict` unless the stack's own configs and secrets exist and belong to no other
    stack."""
    for kind, names in _own(spec):
        for name in names:
            if view.file(kind, name) is None:
                raise Conflict(
                    f"{kind.value} {name} of stack {spec.name} is not there any more",
                    hint="deploy again",
                )
            for other in view.stacks.values():
                if other.name != spec.name and name in dict(_own(other))[kind]:
                    raise Conflict(f"{kind.value} {name} belongs to stack {other.name}")


def drop_own(transaction: Transaction, stack: Stack, spec: StackSpec | None) -> Effects:
    """Delete the configs and secrets that the stack no longer has. Raises `Conflict` if a service
    of another stack uses one of them."""
    kept = dict(_own(spec)) if spec is not None else {}
    effects: list[tuple[str, str]] = []
    for kind, names in _own(stack):
        for name in names:
            if name in kept.get(kind, ()) or transaction.view.file(kind, name) is None:
                continue
            view = transaction.view
            own = {service.spec.name for service in view.services_of(stack.name)}
            own |= {task.service_name for task in view.tasks.values() if task.stack == stack.name}
            if others := users_of(view, kind, name) - own:
                raise _in_use(kind, name, others)
            _drop(transaction, kind, name)
            effects.append((name, "removed"))
    return tuple(effects)


def drop_of_one_off(transaction: Transaction, spec: TaskSpec) -> None:
    """Delete the configs and secrets that were stored only for this task of `run`."""
    for use in spec.files if spec.is_one_off else ():
        row = transaction.view.file(use.kind, use.source)
        if row is not None and OF_ONE_OFF in row.labels:
            _drop(transaction, use.kind, use.source)


def _own(stack: Stack | StackSpec) -> tuple[tuple[FileKind, tuple[str, ...]], ...]:
    return (FileKind.CONFIG, stack.configs), (FileKind.SECRET, stack.secrets)


# --- content ----------------------------------------------------------------------------------


def keep_pinned(transaction: Transaction, row: Config | Secret) -> None:
    """Keep the content that the row is about to lose, if a revision uses it."""
    kind = FileKind.CONFIG if isinstance(row, Config) else FileKind.SECRET
    if row.version not in transaction.view.pins.get(pin_key(kind, row.name), ()):
        return
    kept = KeptFile(kind=kind, name=row.name, version=row.version, data=_bytes_of(row))
    if isinstance(row, Secret):
        kept = evolve(kept, digest=row.digest, key_id=row.key_id)
    transaction.put_kept_file(kept)


def _drop(transaction: Transaction, kind: FileKind, name: str) -> None:
    row = transaction.view.file(kind, name)
    assert row is not None, f"there is no {kind.value} {name}"
    keep_pinned(transaction, row)
    if kind is FileKind.CONFIG:
        transaction.drop_config(name)
    else:
        transaction.drop_secret(name)


def _bytes_of(row: Config | Secret | KeptFile) -> bytes:
    return row.sealed if isinstance(row, Secret) else row.data


def _is_same(one: Config | Secret | KeptFile, other: Config | Secret | KeptFile) -> bool:
    """Return whether two rows of one kind have equal content."""
    if isinstance(one, Config):
        return one.data == _bytes_of(other)
    assert not isinstance(other, Config), f"{one.name} and {other.name} are of one kind"
    return one.digest == other.digest


def _routes_using(view: View, kind: FileKind) -> dict[str, set[str]]:
    """Return, for any name, the services whose routes take a certificate from that secret, and the
    entry if the secret has the token of its DNS provider."""
    found = defaultdict[str, set[str]](set)
    for service in view.services.values() if kind is FileKind.SECRET else ():
        for name in tls_secrets(service.spec):
            found[name].add(service.spec.name)
    entry = view.http_entries.get(ENTRY)
    if kind is FileKind.SECRET and entry and entry.settings.dns:
        found[entry.settings.dns.secret].add(ENTRY)
    return found


def users_of(view: View, kind: FileKind, name: str) -> set[str]:
    """Return the services that may still need the config or secret.

    These services use it in their present spec, in the revision to which a rollout may return, or
    in a task that has not ended.
    """
    found: set[str] = set()
    for keys in view.pins.get(pin_key(kind, name), {}).values():
        for key in keys:
            owner, _, number = key.partition("/")
            if (user := _user(view, ServiceId(owner), int(number))) is not None:
                found.add(user)
    return found


def services_using(view: View, kind: FileKind, name: str) -> list[ServiceId]:
    """Return the services with a present or earlier revision that uses the config or secret, by
    name."""
    keys = (key for pins in view.pins.get(pin_key(kind, name), {}).values() for key in pins)
    owners = {ServiceId(key.partition("/")[0]) for key in keys}
    present = [view.services[owner] for owner in owners if owner in view.services]
    return [service.id for service in sorted(present, key=lambda each: each.spec.name)]


def _user(view: View, service_id: ServiceId, number: int) -> str | None:
    """Return the name of the service if it may still need this revision."""
    service, rollout = view.services.get(service_id), view.rollouts.get(service_id)
    if service is not None:
        back_to = rollout.stable_revision if rollout is not None and rollout.is_under_way else None
        if number in (service.revision, back_to):
            return service.spec.name
    for task in view.tasks_of(service_id):
        if task.revision == number and not task.status.state.is_terminal:
            return task.service_name
    return None


# --- the content that a service gets ----------------------------------------------------------


def pinned(view: View, spec: ServiceSpec, present: ServiceSpec | None) -> ServiceSpec:
    """Return the spec with the newest content wherever it names no version.

    A version that the service already has is kept if its content equals the newest. Raises
    `NotFound` if a config or secret does not exist.
    """
    if not spec.task.files:
        return spec
    if len(spec.task.files) > MAX_FILES:
        raise Invalid(f"service {spec.name} uses {len(spec.task.files)} files; at most {MAX_FILES}")
    had = present.task.files if present is not None else ()
    files = tuple(_pinned(view, spec.name, use, had) for use in spec.task.files)
    return evolve(spec, task=evolve(spec.task, files=files))


def _pinned(view: View, service: str, use: FileUse, had: Iterable[FileUse]) -> FileUse:
    kind, source = use.kind.value, use.source
    if use.version:
        if view.content(use) is None:
            raise NotFound(f"service {service} uses content of {kind} {source} that is gone")
        return use
    newest = view.file(use.kind, source)
    if newest is None:
        raise NotFound(
            f"service {service} uses {kind} {source!r}, which does not exist",
            hint=f"meshswarm {kind} create {source} FILE",
        )
    for before in had:
        if (before.kind, before.source) == (use.kind, source):
            kept = view.content(before)
            if kept is not None and _is_same(newest, kept):
                return evolve(use, version=before.version)
    return evolve(use, version=newest.version)


def unpinned(spec: ServiceSpec, kind: FileKind, name: str) -> ServiceSpec | None:
    """Return the spec without a version for this config or secret; None if the spec does not use
    it."""
    files = spec.task.files
    if not any(use.kind is kind and use.source == name for use in files):
        return None
    asking = tuple(
        evolve(use, version=Version(0)) if use.kind is kind and use.source == name else use
        for use in files
    )
    return evolve(spec, task=evolve(spec.task, files=asking))


def is_reload(before: TaskSpec, after: TaskSpec) -> bool:
    """Return whether running tasks can take over `after` without a restart: only file contents
    differ."""
    return after.reload is not None and _without_contents(before) == _without_contents(after)


def _without_contents(task: TaskSpec) -> TaskSpec:
    files = tuple(evolve(use, version=Version(0)) for use in task.files)
    return evolve(task, files=files, reload=None)


def is_for(view: View, node_id: NodeId, use: FileUse) -> bool:
    """Return whether the node has a task that uses this content and has not ended.

    Only such nodes may get the content.
    """
    pins = view.pins.get(pin_key(use.kind, use.source))
    keys = pins.get(use.version, ()) if pins is not None else ()
    return any(
        revision_key(task.service_id, task.revision) in keys
        for task in view.tasks_on(node_id)
        if not task.status.state.is_terminal
    )


def missing(view: View, service: str, task: TaskSpec) -> MeshswarmError | None:
    """Return an error if a config or secret that the revision uses was removed."""
    for use in task.files:
        if view.content(use) is None:
            return Conflict(
                f"that revision of {service} uses {use.kind.value} {use.source}, which was removed",
                hint=f"meshswarm service inspect {service}",
            )
    return None


def listing(view: View, kind: FileKind) -> list[FileRow]:
    """Return all configs or secrets by name, without their contents."""
    rows: Iterable[Config | Secret] = (
        view.configs.values() if kind is FileKind.CONFIG else view.secrets.values()
    )
    routed = _routes_using(view, kind)
    kept = Counter(each.name for each in view.kept_files.values() if each.kind is kind)
    return [
        FileRow(
            name=row.name,
            bytes=len(row.data) if isinstance(row, Config) else None,
            labels=row.labels,
            version=row.version,
            created_at_ms=row.created_at_ms,
            updated_at_ms=row.updated_at_ms,
            users=tuple(sorted(users_of(view, kind, row.name) | routed[row.name])),
            kept=kept[row.name],
        )
        for row in sorted(rows, key=lambda row: row.name)
    ]


def is_as_asked(asked: TaskSpec, present: TaskSpec) -> bool:
    """Return whether the present spec fulfils the request. Files without a version match any
    version."""
    if len(asked.files) != len(present.files):
        return False
    pairs = zip(asked.files, present.files, strict=True)
    files = tuple(use if use.version else evolve(use, version=had.version) for use, had in pairs)
    return evolve(asked, files=files) == present
