"""Tell clients which versions of the API work here, and describe the host and its swarm."""

import platform
import re

from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response

from meshswarm import __version__
from meshswarm.api.access import caller_of
from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.endpoint import API_VERSION, MIN_API_VERSION, endpoint, version_numbers
from meshswarm.api.docker.engine import USING_THE_ENGINE, NoEngine, engine_of
from meshswarm.api.docker.passing_on import target_of
from meshswarm.api.docker.replies import reply, time_text
from meshswarm.api.docker.swarm_json import WITHOUT_EFFECT, swarm_info
from meshswarm.api.exchange import backend_of
from meshswarm.model.node import ARCHITECTURES, NodeDescription
from meshswarm.pacing import wall_clock
from meshswarm.store.lookups.docker_swarm import is_swarm_active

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
