"""Tell clients the versions of the API, the state of the host and swarm, and an image's digest."""

import platform
import re

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from meshswarm import __version__
from meshswarm.api.access import caller_of
from meshswarm.api.docker.bodies import Json, reply, time_text
from meshswarm.api.docker.endpoint import (
    API_VERSION,
    MIN_API_VERSION,
    endpoint,
    state_for,
    version_numbers,
)
from meshswarm.api.docker.engine import USING_THE_ENGINE, NoEngine, engine_of
from meshswarm.api.docker.passing_on import passed_on, target_of
from meshswarm.api.docker.swarm import WITHOUT_EFFECT, swarm_info
from meshswarm.api.exchange import backend_of
from meshswarm.client import Client
from meshswarm.cluster.clients.needs import NEEDS
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.mesh.peers import Lane
from meshswarm.model.image import DIGEST, MANIFEST_TYPE, familiar
from meshswarm.model.node import ARCHITECTURES, NodeDescription
from meshswarm.model.registry import ASK_S, RESOLVE, AnswerKind, RegistryAnswer, is_tag, registry_of
from meshswarm.pacing import wall_clock
from meshswarm.store.lookups.docker_swarm import is_swarm_active
from meshswarm.store.lookups.images import engine_nodes, image_named
from meshswarm.store.view import View

OLDEST_FOR_29 = "1.44"
"""The first releases of Docker 29 refuse servers with an older API."""


async def ping(request: Request) -> Response:
    """Answer the first request of each client, which then uses `Api-Version` at most."""
    caller_of(request)
    is_active = is_swarm_active(backend_of(request).view)
    headers = {
        "Api-Version": await _newest_version(request),
        "Swarm": "active/manager" if is_active else "inactive",
        "Cache-Control": "no-cache, no-store, must-revalidate",
    }
    if builder := engine_of(request).builder:
        headers["Builder-Version"] = builder
    return PlainTextResponse("OK", headers=headers)


async def version(request: Request) -> Response:
    """Answer with the engine's versions, and with meshswarm as one more component."""
    caller_of(request)
    machine = platform.machine()
    own = {"Version": __version__, "Os": "linux", "Arch": ARCHITECTURES.get(machine, machine)}
    engine = await engine_of(request).version()
    versions = {"ApiVersion": await _newest_version(request), "MinAPIVersion": MIN_API_VERSION}
    component = {"Name": "meshswarm", "Version": __version__, "Details": versions}
    components = [*(engine.get("Components") or ()), component]
    host = {"Platform": {"Name": "meshswarm"}, "KernelVersion": platform.release()}
    return reply(own | host | engine | versions | {"Components": components})


async def info(request: Request) -> Response:
    """Describe the swarm and the host. Only admins get what the engine says of itself."""
    caller, backend, engine = caller_of(request), backend_of(request), engine_of(request)
    node = backend.view.nodes.get(backend.settings.me.id)
    facts = _host(backend.settings.me.name, node.description if node else NodeDescription())
    if caller.access.role.includes(USING_THE_ENGINE.role):
        try:
            facts = await engine.ask((await target_of(request, engine)).decode())
        except NoEngine as error:
            facts["Warnings"] = [f"WARNING: {error.message}"]
    swarm = swarm_info(backend)
    notes = [WITHOUT_EFFECT] if swarm["ControlAvailable"] else []
    return reply(facts | {"Swarm": swarm, "Warnings": [*(facts.get("Warnings") or ()), *notes]})


def _host(name: str, description: NodeDescription) -> Json:
    return {
        "ID": "",
        "Name": name,
        "ServerVersion": description.engine_version or __version__,
        "OSType": description.os,
        "Architecture": platform.machine(),
        "KernelVersion": platform.release(),
        "NCPU": description.resources.nano_cpus // 10**9,
        "MemTotal": description.resources.memory_bytes,
        "Labels": [f"{key}={value}" for key, value in description.engine_labels.items()],
        "SystemTime": time_text(wall_clock.now_ms()),
    }


async def _newest_version(request: Request) -> str:
    """Return the newest version that the manager and its engine both speak.

    A client that refuses the engine's version gets its own oldest one, and `passing_on` lowers it.
    """
    of_engine = (await engine_of(request).version()).get("ApiVersion") or API_VERSION
    newest = min(API_VERSION, str(of_engine), key=version_numbers)
    client = re.match(r"Docker-Client/([0-9]{1,4})\.", request.headers.get("user-agent", ""))
    is_new = client is not None and int(client[1]) >= 29
    return max(newest, OLDEST_FOR_29, key=version_numbers) if is_new else newest


ROUTES = (
    endpoint("GET", "/_ping", ping),
    endpoint("GET", "/version", version),
    endpoint("GET", "/info", info),
)


# --- an image's digest, which Docker's clients then write into a service's spec -------------------

_ERRORS = {AnswerKind.DENIED: Denied, AnswerKind.UNKNOWN_IMAGE: NotFound}


async def inspect_distribution(request: Request) -> Response:
    """Answer from the cluster's images, or else from the registry.

    The local engine asks the registry for admins, since it also learns the platforms. With a login
    of the cluster, and for other callers, a node asks.
    """
    caller, name = caller_of(request, NEEDS[RESOLVE]), request.path_params["name"]
    view, (tag, _, digest) = await state_for(request), name.partition("@")
    if len(name) > 1_000 or not is_tag(tag) or (digest and not DIGEST.fullmatch(digest)):
        raise Invalid(f"invalid reference format: {name[:200]!r}")
    if (image := image_named(view, name, None)) is not None:
        manifest = image.manifest
        system, architecture, *_ = manifest.platform.split("/")
        found = {"mediaType": MANIFEST_TYPE, "digest": image.digest, "size": len(manifest.text)}
        platform = {"architecture": architecture, "os": system}
        return reply({"Descriptor": found, "Platforms": [platform]})
    names = (name for image in view.images.values() for name in image.names)
    if any(image.is_current and image.name == familiar(name) for image in names):
        raise Conflict(f"{name} was pushed for single stacks; each service gets that of its stack")
    may_ask = caller.access.role.includes(USING_THE_ENGINE.role)
    has_login = registry_of(name) in view.registry_logins
    if may_ask and not has_login and await engine_of(request).version():
        return await passed_on(request)
    digest = digest or await _resolved(backend_of(request).client_of(caller), view, name)
    return reply({"Descriptor": {"digest": digest}, "Platforms": []})


async def _resolved(client: Client, view: View, tag: str) -> str:
    nodes = engine_nodes(view)
    if not nodes:
        raise MeshswarmError(f"no node has an engine that could ask the registry for {tag}")
    body = {"node": nodes[0].id, "image": familiar(tag)}
    answered = await client.links[0].call(Lane.BULK, RESOLVE, body, timeout_s=2 * ASK_S)
    answer: RegistryAnswer = codec.structure(answered.body, RegistryAnswer, lenient=True)
    if answer.verdict is not AnswerKind.ACCEPTED:
        raise _ERRORS.get(answer.verdict, MeshswarmError)(f"image {tag}: {answer.message}")
    return answer.digest


DISTRIBUTION_ROUTES = (endpoint("GET", "/distribution/{name:path}/json", inspect_distribution),)
