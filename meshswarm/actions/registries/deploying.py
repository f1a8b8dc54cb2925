"""Give the specs of a deploy or an update their digests, and report what went wrong."""

import asyncio
from collections.abc import Collection, Iterable, Sequence

from attrs import evolve, frozen

from meshswarm.actions.events import Level, Notice, Tell, ignore, info, note, warning
from meshswarm.actions.registries.logins import check_login, store_login
from meshswarm.actions.registries.pins import (
    Unresolved,
    known_digest,
    pinned,
    present_digest,
)
from meshswarm.actions.registries.resolving import (
    TABLES,
    KeptImage,
    Remark,
    resolve_digests,
    resolve_stack,
)
from meshswarm.client import Client
from meshswarm.errors import Denied, Invalid, NotFound, Unavailable
from meshswarm.model.image import familiar, short
from meshswarm.model.registry import (
    ASK_S,
    AnswerKind,
    is_tag,
    registries_of,
    registry_of,
)
from meshswarm.model.resolve import Resolve
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.store.commands import Command, PutService
from meshswarm.store.lookups.images import naming_of
from meshswarm.store.view import Table, View
lazy from meshswarm.agent.runtimes.docker.engine.cli_settings import credentials_for, has_login

_ERRORS = {
    AnswerKind.DENIED: Denied,
    AnswerKind.UNKNOWN_IMAGE: NotFound,
    AnswerKind.NO_ANSWER: Unavailable,
}


async def resolved_stack(
    client: Client, stack: StackSpec, resolve: Resolve, tell: Tell, built: Collection[str] = ()
) -> StackSpec:
    """Return the stack with its digests, and warn of tags that were not resolved.

    `built` has the `familiar` names that a build supplies if nothing else does.
    """
    stack, warnings = await resolve_stack(client, stack, resolve)
    harmless = [x for x in _unresolved(warnings) if familiar(x.image) in built and not x.fallback]
    await _warn(client, [remark for remark in warnings if remark not in harmless], tell)
    return stack


async def resolved_service(
    client: Client, spec: ServiceSpec, resolve: Resolve, tell: Tell
) -> ServiceSpec:
    """Return the service with its digest, and warn if its tag was not resolved."""
    digests, warnings = await resolve_digests(client, [spec], resolve)
    await _warn(client, warnings, tell)
    return pinned(spec, digests[spec.name])


def tell_of_digests(before: View, specs: Sequence[ServiceSpec], tell: Tell) -> None:
    """Report the tags that mean another image now."""
    for spec in specs:
        old, new = present_digest(before, spec), spec.task.image_digest
        if old and new and old != new:
            tell(info(f"{spec.name}: image {spec.task.image} {short(old)} -> {short(new)}"))


@frozen(kw_only=True)
class ImageUpdate:
    """The options of `service update` that concern the image."""

    has_image: bool
    """Whether the user has named an image, whose tag is then resolved again."""
    pull: bool = False
    resolve: Resolve = Resolve.ALWAYS
    with_logins: bool = False

    async def apply(
        self, client: Client, view: View, commands: list[Command], tell: Tell = ignore
    ) -> list[Command]:
        """Return the update's commands with the digest to run."""
        put, *restart = commands
        assert isinstance(put, PutService), "an update begins with the new spec"
        spec = pinned(put.spec, "") if self.pull or self.has_image else put.spec
        if self.with_logins:
            await take_logins(client, [spec], tell)
        if self.pull:
            spec = await _newest(client, spec)
            await _tell_if_pushed(client, spec, tell)
        elif self.has_image:
            spec = await resolved_service(client, spec, self.resolve, tell)
        tell_of_digests(view, [spec], tell)
        # A new digest replaces the tasks, so `--force` need not do that again.
        return [evolve(put, spec=spec), *(restart if spec == put.spec else ())]


async def _newest(client: Client, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with the newest digest of its tag, or raise why that is not known."""
    task = spec.task
    if task.runtime is not RuntimeKind.DOCKER or not task.image:
        raise Invalid(f"{spec.name} has no image", where="--pull")
    digests, warnings = await resolve_digests(client, [spec], is_forced=True)
    for unresolved in _unresolved(warnings):
        hint = await _hint(client, unresolved) or "nothing was changed"
        raise _ERRORS[unresolved.answer.verdict](unresolved.reason, hint=hint)
    if digests[spec.name] or not is_tag(task.image):
        return pinned(spec, digests[spec.name])
    if task.pull_policy == "missing":
        raise Unavailable(
            "--pull needs all managers to be upgraded", hint="meshswarm node ls -o wide"
        )
    raise Invalid(
        f"{spec.name} has `pull_policy: {task.pull_policy}`, so each node chooses its image",
        where="--pull",
        hint=f"`meshswarm service restart {spec.name}` lets the nodes choose again",
    )


async def _tell_if_pushed(client: Client, spec: ServiceSpec, tell: Tell) -> None:
    """Say that a pushed image hides the registry's image of the same name."""
    name = str(spec.task.image)
    if is_tag(name) and (naming := naming_of(await client.read(Table.IMAGES), name, spec.stack)):
        scope = f" --stack {naming.stack}" if naming.stack else ""
        tell(
            note(
                f"{name} was built or pushed for the cluster, so no registry was asked; "
                f"to use a registry again: `meshswarm image rm --force {name}{scope}`"
            )
        )


async def take_logins(client: Client, specs: Iterable[ServiceSpec], tell: Tell) -> None:
    """Store this host's logins for the registries of the services.

    :raises Denied: if a registry refuses one. The cluster then keeps the login that it has.
    """
    view = await client.read(*TABLES)
    tasks = [spec.task.pinned(known_digest(view, spec, Resolve.NEVER) or "") for spec in specs]
    hosts = sorted({host for task in tasks for host in registries_of(task, view.images)})
    found = {host: one for host in hosts if (one := await asyncio.to_thread(credentials_for, host))}
    if hosts and not found:
        tell(warning(f"this host has no `docker login` for {' or '.join(hosts)}"))
    for host, credentials in found.items():
        try:
            await check_login(client, host, credentials, ASK_S)
        except Unavailable as error:
            tell(warning(f"the login for {host} is stored unchecked: {error.message}"))
        if (await store_login(client, host, credentials)).effects != ((host, "unchanged"),):
            tell(info(f"stored this host's login for {host} in the cluster"))


async def _warn(client: Client, warnings: Sequence[Remark], tell: Tell) -> None:
    for remark in warnings:
        tell((note if isinstance(remark, KeptImage) else warning)(str(remark)))
    for hint in sorted(
        {await _hint(client, unresolved) for unresolved in _unresolved(warnings)} - {""}
    ):
        tell(Notice(Level.HINT, hint))


def _unresolved(warnings: Sequence[Remark]) -> list[Unresolved]:
    return [warning for warning in warnings if isinstance(warning, Unresolved)]


async def _hint(client: Client, tag: Unresolved) -> str:
    """Return how to log in, if the registry has refused access or limits requests."""
    if tag.answer.is_limited:
        return (
            f"a login may raise the limit: `meshswarm registry login {registry_of(tag.image)}`; "
            "`deploy --resolve-image changed` asks less often"
        )
    if tag.answer.verdict is not AnswerKind.DENIED:
        return ""
    host = registry_of(tag.image)
    is_stored = await client.row(Table.REGISTRY_LOGINS, host) is not None
    verb = "renew the login" if is_stored else "log in"
    hint = f"check the image's name, or {verb}: `meshswarm registry login {host}`"
    if has_login(host):
        hint += "; `--with-registry-auth` takes this host's `docker login`"
    return hint
