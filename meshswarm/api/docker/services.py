"""Create, list, inspect, update and remove services."""

import base64
import json
import os
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager

from starlette.requests import HTTPConnection, Request
from starlette.responses import Response

from meshswarm.actions.checks.git import notes_by_hand
from meshswarm.actions.registries.logins import check_login, store_login
from meshswarm.actions.services.change import submit
from meshswarm.api.access import caller_of
from meshswarm.api.docker.bodies import Json, conformed, json_of, list_reply, reply, unknown_fields
from meshswarm.api.docker.endpoint import (
    Filters,
    client_for,
    endpoint,
    filters_of,
    find,
    object_version,
    out_of_sequence,
    state_for,
    strict_flag,
    version_of,
)
from meshswarm.api.docker.networks import refuse_local
from meshswarm.api.docker.specs import changes
from meshswarm.api.docker.specs.shape import SERVICE, with_defaults
from meshswarm.api.docker.swarm_networks import Ingress
from meshswarm.api.docker.task_rows import service_row, service_status, shown_labels
from meshswarm.api.exchange import Unclassified, backend_of
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, Invalid, Unavailable
from meshswarm.ids import digest_id
from meshswarm.model.registry import ASK_S, Credentials, registries_of, registry_of
from meshswarm.model.service import Service
from meshswarm.store.commands import Command, RemoveService
from meshswarm.store.handlers.jobs import job_beside
from meshswarm.store.topics.docker_objects import PostService
from meshswarm.store.view import View

_SHAPE = dict.fromkeys(("username", "password", "auth", "identitytoken", "registrytoken"), str)


def named_service(request: Request, view: View, *, to_act: bool = True) -> Service:
    """Return the service that the request's path names."""
    text = request.path_params["id"]
    return find("service", text, view.services, view.service_ids, to_act=to_act)


async def list_services(request: Request) -> Response:
    """Answer with the services that pass the filters."""
    view = await state_for(request)
    filters = filters_of(request, ("id", "name", "label", "mode", "runtime"))
    return list_reply(request, _rows(view, filters, with_status=strict_flag(request, "status")))


def _rows(view: View, filters: Filters, *, with_status: bool) -> Iterator[Json | None]:
    ingress = Ingress(view)
    for service in view.sorted_services():
        if not (
            not _is_run_of_listed(view, service)
            and filters.begins("id", service.id)
            and filters.begins("name", service.spec.name)
            and filters.equals("mode", service.spec.mode.value)
            and filters.equals("runtime", "container")
            and ("label" not in filters or filters.labelled(shown_labels(view, service)))
        ):
            yield None
        else:
            status = {"ServiceStatus": service_status(view, service)} if with_status else {}
            yield service_row(view, service, ingress) | status


def _is_run_of_listed(view: View, service: Service) -> bool:
    """Return whether this service is a scheduled run of a service that Docker lists.

    Such runs are not listed, because `docker stack rm` would try to remove them a second time.
    """
    run = view.runs.get(service.id)
    job = view.jobs.get(run.job_id) if run and run.job_id else None
    return job is not None and job_beside(view, view.service_named(job.spec.name)) is not None


async def inspect_service(request: Request) -> Response:
    """Answer with one service."""
    view, wants_defaults = await state_for(request), strict_flag(request, "insertDefaults")
    row = service_row(view, named_service(request, view))
    if wants_defaults:
        row["Spec"] = with_defaults(row["Spec"])
    return reply(row)


async def create_service(request: Request) -> Response:
    """Create a service. One without a name gets a random one."""
    client = client_for(request)
    posted, unknown = await json_of(request, SERVICE)
    name = posted.setdefault("Name", f"service-{digest_id(os.urandom(8))[:8]}")
    view = await state_for(request)
    async with _naming_local_networks(request):
        command, warnings = changes.creation(view, posted, backend_of(request).view)
    if name.lower() in map(str.lower, view.service_ids):  # DNS cannot tell them apart
        raise changes.name_taken(name)
    try:
        warnings += await _submit(request, client, view, command)
    except Conflict:
        if name in (await state_for(request)).service_ids:
            raise changes.name_taken(name) from None
        raise
    view = await state_for(request)
    created = find("service", name, view.services, view.service_ids)
    return reply({"ID": created.id, "Warnings": unknown_fields(unknown) + warnings}, 201)


async def update_service(request: Request) -> Response:
    """Give a service the posted spec, or its previous one."""
    client = client_for(request)
    version = object_version(request, "service")
    goes_back = request.query_params.get("rollback", "")
    if goes_back not in ("", "none", "previous"):
        raise Unclassified(f"unrecognized rollback option {goes_back[:40]}", hint="use previous")
    login_from = request.query_params.get("registryAuthFrom", "")
    if login_from not in ("", "spec", "previous-spec"):
        raise Invalid(
            f"invalid registryAuthFrom {login_from[:40]!r}", hint="use spec, previous-spec"
        )
    posted, unknown = await json_of(request, SERVICE)
    if "ContainerSpec" not in posted.get("TaskTemplate", {}):
        raise Invalid("TaskTemplate.ContainerSpec is missing", hint="post the service's whole spec")
    view = await state_for(request)
    service = named_service(request, view)
    if service.version != version:
        raise out_of_sequence()
    if goes_back == "previous":
        command, warnings = changes.rollback(view, service), list[str]()
    else:
        async with _naming_local_networks(request):
            whole = backend_of(request).view
            command, warnings = changes.update(view, service, posted, version_of(request), whole)
    try:
        warnings += await _submit(request, client, view, command)
    except Conflict:
        if named_service(request, await state_for(request)).version != version:
            raise out_of_sequence() from None
        raise
    return reply({"Warnings": unknown_fields(unknown) + warnings or None})


async def _submit(request: Request, client: Client, view: View, command: PostService) -> list[str]:
    """Check and propose the command, and return its warnings. A refused one stores no login."""
    warnings: list[str] = []

    async def log_in(_client: Client, _view: View, checked: list[Command]) -> list[Command]:
        warnings.extend(await take_login(request, view, command))
        return checked

    result = await submit(client, view, command, amend=log_in)
    return [*warnings, *result.warnings, *notes_by_hand(view, [command])]


@asynccontextmanager
async def _naming_local_networks(request: Request) -> AsyncIterator[None]:
    """Give the reason if a network is unknown to the swarm because it is the engine's."""
    try:
        yield
    except changes.UnknownNetwork as error:
        await refuse_local(request, error.target)
        raise


async def remove_service(request: Request) -> Response:
    """Remove a service. Its tasks stop afterwards."""
    client = client_for(request)
    service = named_service(request, await state_for(request))
    await client.propose(RemoveService(service_id=service.id))
    return Response()


ROUTES = (
    endpoint("GET", "/services", list_services),
    endpoint("POST", "/services/create", create_service),
    endpoint("GET", "/services/{id}", inspect_service),
    endpoint("POST", "/services/{id}/update", update_service),
    endpoint("DELETE", "/services/{id}", remove_service),
)


def credentials_of(request: HTTPConnection) -> Credentials | None:
    """Return the login in the request; None if it has none. Raises `Invalid`."""
    text = request.headers.get("x-registry-auth", "")
    try:
        given, _ = conformed(json.loads(_decoded(text) or "{}") or {}, _SHAPE)
        user, _, password = _decoded(given.get("auth", "")).partition(":")
    except ValueError, RecursionError, Invalid:
        raise Invalid("invalid X-Registry-Auth header: it must be JSON in base64") from None
    credentials = Credentials(
        username=given.get("username", user),
        password=given.get("password", password),
        identity_token=given.get("identitytoken", ""),
    )
    if credentials.password or credentials.identity_token:
        return credentials
    if "registrytoken" in given:
        raise Invalid("X-Registry-Auth needs a password or an identity token, not a registrytoken")
    return None


def _decoded(text: str) -> str:
    return base64.urlsafe_b64decode(text + "==").decode()


async def take_login(request: HTTPConnection, view: View, command: PostService) -> list[str]:
    """Store the request's login, and return warnings.

    All services share one login for a registry, so one that the registry refuses replaces none.
    """
    credentials, task = credentials_of(request), command.spec.task
    host = registry_of(task.image or "")
    if credentials is None or host not in registries_of(task, view.images):
        return []
    if caller_of(request).access.stacks:
        return [f"the login for {host} is not stored: this client may only change its stacks"]
    client = client_for(request)
    if host in view.registry_logins:
        try:
            await check_login(client, host, credentials, ASK_S)
        except (Denied, Unavailable) as error:
            return [f"the cluster keeps its login for {host}: {error.message}"]
    await store_login(client, host, credentials)
    return []
