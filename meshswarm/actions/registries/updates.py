"""Resolve the tags of all services, and release new images as a deploy would."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from attrs import evolve

from meshswarm.actions.backups.rehearsing import rehearse
from meshswarm.actions.checks.databases import check_databases
from meshswarm.actions.events import Tell, ignore, warning
from meshswarm.actions.registries import pins
from meshswarm.actions.registries.resolving import resolve_digests
from meshswarm.actions.stacks.prefetch import prefetch_images
from meshswarm.actions.stacks.same_images import kept_digests
from meshswarm.actions.standby.examination import examine_databases
from meshswarm.actions.standby.snapshots import before_deploy
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.features.image_updates.decide import due_checks, due_releases
from meshswarm.formats.wording import listed
from meshswarm.model.backup import REHEARSE
from meshswarm.model.registry import AnswerKind, registry_of
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.vitals import UPDATE
from meshswarm.store.commands import PutStack
from meshswarm.store.handlers.stack_revisions import present_stack
from meshswarm.store.lookups.stack_revisions import latest_revision, migrations_of
from meshswarm.store.lookups.vitals import new_digest, observation_of
from meshswarm.store.topics.vitals import Observe
from meshswarm.store.view import Table, View

TRIES, AGAIN_S = 3, 5.0
"""How often a tag is resolved while its registry or the nodes do not answer, and the pause."""

RETRY_MS = 3_600_000
"""The pause after a failed check, unless the registry's rate limit was the cause."""

FETCH_S = 900.0
KEPT_DIGESTS, MAX_PROBLEM = 20, 400


async def update_images(client: Client, now_ms: int, tell: Tell) -> None:
    """Do the checks and releases that are due. A release that fails waits for the next day."""
    if due := due_checks(await client.read(), now_ms):
        await _check(client, due, now_ms, tell)
    view = await client.read()
    for stack in sorted(view.stacks):
        if due := due_releases(view, stack, now_ms):
            try:
                await _release(client, stack, now_ms, tell)
            except MeshswarmError as error:
                seen = await client.read(Table.OBSERVATIONS)
                rest = [
                    service for service in due if not observation_of(seen, service).image_problem
                ]
                await _hold(client, stack, rest, error, tell)


async def _hold(
    client: Client, stack: str, services: Sequence[Service], error: MeshswarmError, tell: Tell
) -> None:
    """Keep the services from their new images until the next check."""
    cause = "; ".join((error.message, *error.details)) if error.details else ""
    problem = f"its release could not begin: {cause or error.sentence}"[:MAX_PROBLEM]
    tell(warning(f"stack {stack} has a new image, but {problem}"))
    for service in services:
        await _note(client, service, image_problem=problem)


async def _check(
    client: Client, services: Sequence[Service], now_ms: int, tell: Tell, tries: int = TRIES
) -> None:
    specs, again = [pins.pinned(service.spec, "") for service in services], []
    digests, warnings = await resolve_digests(client, specs, is_forced=True)
    failures = {
        warning.image: warning for warning in warnings if isinstance(warning, pins.Unresolved)
    }
    view = await client.read(Table.SERVICES, Table.OBSERVATIONS)
    found = ((service, digests.get(service.spec.name, "")) for service in services)
    unseen = [
        pins.pinned(service.spec, new) for service, new in found if new != new_digest(view, service)
    ]
    digests |= await kept_digests(client, view, unseen, FETCH_S, ignore)
    for service in services:
        task = service.spec.task
        note = partial(
            _note, client, service, checked_at_ms=now_ms, checked_digest=task.image_digest
        )
        if (failure := failures.get(str(task.image))) is None:
            await note(newest_digest=digests[service.spec.name], image_problem="", retry_at_ms=0)
            continue
        tell(warning(failure.reason))
        if (
            tries > 1
            and failure.answer.verdict is AnswerKind.NO_ANSWER
            and not failure.answer.is_limited
        ):
            again.append(service)
        else:
            known = new_digest(await client.read(Table.OBSERVATIONS), service)
            retry_at_ms = 0 if failure.answer.is_limited else now_ms + RETRY_MS
            await note(newest_digest=known, image_problem=_told(failure), retry_at_ms=retry_at_ms)
    if again:
        await asyncio.sleep(AGAIN_S)
        await _check(client, again, now_ms, tell, tries - 1)


def _told(failure: pins.Unresolved) -> str:
    """Return the reason of a failed check, and how the failure ends."""
    then = f"the next check is {'tomorrow' if failure.answer.is_limited else 'within an hour'}"
    if failure.answer.verdict is AnswerKind.DENIED:
        then = f"to renew the login: `meshswarm registry login {registry_of(failure.image)}`"
    return f"{failure.reason[:MAX_PROBLEM]}; {then}"


async def _release(client: Client, stack: str, now_ms: int, tell: Tell) -> None:
    view = await client.read()
    if not (due := due_releases(view, stack, now_ms)):
        return
    latest = latest_revision(view, stack)
    note = evolve(latest.note, rollback_on_failure=False) if latest else RevisionNote()
    # A rollback must return to the stack as it is now, so changes by hand need a revision first.
    by_hand = evolve(note, message="with the changes by hand")
    put = PutStack(
        spec=present_stack(view, stack), note=by_hand, builds_on=view.stacks[stack].revision
    )
    await client.propose(put)
    if (await client.read(Table.STACKS)).stacks[stack].revision != put.builds_on:
        return
    await prefetch_images(client, view, _renewed(view, stack, due), FETCH_S, tell)
    for service in tuple(due):
        try:
            new = pins.pinned(service.spec, new_digest(view, service))
            await check_databases(client, [new])
            if held := await examine_databases(client, view, [new]):
                raise Conflict(held[new.name])
        except MeshswarmError as error:
            await _hold(client, stack, [service], error, tell)
            due.remove(service)
    if not due:
        return
    spec = _renewed(view, stack, due)
    said = {service.spec.labels.get(REHEARSE) for service in due} - {None}
    await rehearse(client, spec, (), tell, wanted="true" in said if said else None)
    await before_deploy(client, view, spec, {}, tell)
    if present_stack(await client.read(), stack) != put.spec:
        return  # the next round begins with that change
    images = sorted({str(service.spec.task.image) for service in due})
    note = evolve(note, message=f"new image: {listed(images, most=3)}", rollback_on_failure=True)
    await client.propose(evolve(put, spec=spec, note=note))
    for service in due:
        tried = (*observation_of(view, service).tried_digests, new_digest(view, service))
        await _note(client, service, tried_digests=tried[-KEPT_DIGESTS:])


def _renewed(view: View, stack: str, due: Sequence[Service]) -> StackSpec:
    """Return the stack with the new digests. Migrations and jobs with the same image follow."""
    present, names = present_stack(view, stack), {service.spec.name for service in due}
    names |= {x.name for x in (*migrations_of(present), *(job.service for job in present.jobs))}
    new = {service.spec.task.image: new_digest(view, service) for service in due}

    def digest_of(spec: ServiceSpec) -> str:
        follows = spec.name in names and spec.labels.get(UPDATE) != "off"
        return (follows and new.get(spec.task.image)) or spec.task.image_digest

    return pins.with_digests(present, digest_of)


async def _note(client: Client, service: Service, **changes: Any) -> None:
    while True:
        row = observation_of(await client.read(Table.OBSERVATIONS), service)
        with suppress(Conflict):  # the leader has just noted the service's requests
            with suppress(NotFound):  # the service is gone
                await client.propose(Observe(row=evolve(row, **changes)))
            return
