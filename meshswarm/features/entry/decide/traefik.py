"""Describe Traefik as a service: its arguments, its ports, and the file with which it starts."""

import json
import re
import shlex
from collections.abc import Iterator

from attrs import evolve

from meshswarm.entry.labels import MAX_PRIORITY, Tree
from meshswarm.entry.services import NETWORK
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.model.file import FileForm, FileKind, FileUse, Reload
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.probe import HttpCheck, Probe, Probes
from meshswarm.model.rollout import FailureAction, UpdateOrder, UpdatePolicy
from meshswarm.model.service import Mode, RuntimeKind, ServiceSpec, TaskSpec

PORTS = {"http": 8080, "https": 8443}
"""Traefik's own ports. They need no privileges."""

HELD, HELD_PORT = "held", 8079
"""The entry point on loopback through which requests pass again after they have waited."""

BUCKETS_MS = (5, 10, 20, 35, 50, 75, 100, 150, 200, 300, 500, 750, 1000, 2000, 5000, 10000, 30000)
"""The bounds of the histogram of durations."""

PING = "/.well-known/meshswarm/ping"
"""The path at which an entry answers 200 once it has its routes."""

AGENT_HOST = "meshswarm.invalid"
"""The host name in the agent's requests. These never reach a service."""

STARTED = 418
"""Traefik's answer for `AGENT_HOST` once it has read its files. Until then SIGHUP would end it."""

START_FILE = "start.yml"
_FOLDER = "/etc/meshswarm-entry"
_GRACE_S = 30

_SAME_CLIENT = f"--entrypoints.{HELD}.forwardedheaders.notappendxforwardedfor"
"""Keeps 127.0.0.1 out of `X-Forwarded-For`. Traefik before 3.7 does not start with this option."""


def file_text(document: Tree) -> bytes:
    """Return a document as Traefik reads it: as YAML, after Go's templates have had their turn."""
    text = json.dumps(document, ensure_ascii=False, sort_keys=True)
    return text.replace("{{", "\\u007b\\u007b").encode(errors="replace")


def own_router(rule: str, service: str, rank: int = 1) -> Tree:
    """Return a router for plain HTTP that wins over those of all services."""
    priority = str(MAX_PRIORITY + rank)
    return {"rule": rule, "service": service, "entrypoints": "http", "priority": priority}


def start_file() -> bytes:
    """Return the content of `START_FILE`."""
    router = own_router(f"Host(`{AGENT_HOST}`)", "noop@internal")
    return file_text({"http": {"routers": {"started": router}}})


def service_of(settings: EntrySettings) -> ServiceSpec:
    """Return the entry's service. Its config is `START_FILE`; for containers, in an archive."""
    ready = Probe(check=HttpCheck(port=PORTS["http"], path=PING), interval_s=1.0, timeout_s=5.0)
    task = TaskSpec(
        ports=(
            Port(target=PORTS["http"], published=settings.http_port, is_ingress=True),
            Port(target=PORTS["https"], published=settings.https_port, is_ingress=True),
        ),
        constraints=settings.constraints,
        probes=Probes(
            startup=evolve(ready, interval_s=0.5, failure_threshold=600), readiness=ready
        ),
        reload=Reload(),
        stop_grace_period_s=_GRACE_S + 5.0,
    )
    update = UpdatePolicy(order=UpdateOrder.START_FIRST, monitor_s=1.0)
    return ServiceSpec(
        name=ENTRY,
        mode=Mode.GLOBAL,
        labels=settings.labels,
        update=evolve(update, failure_action=FailureAction.ROLLBACK),
        rollback=update,
        task=_as_process(task, settings) if settings.program else _as_container(task, settings),
    )


def _as_container(task: TaskSpec, settings: EntrySettings) -> TaskSpec:
    addresses = [f"--entrypoints.{name}.address=:{port}" for name, port in PORTS.items()]
    addresses.append(f"--entrypoints.{HELD}.address=127.0.0.1:{HELD_PORT}")
    tag = re.search(r":v?([0-9]+)\.([0-9]+)[^/]*$", settings.image.partition("@")[0])
    if tag and (int(tag[1]), int(tag[2])) >= (3, 7):
        addresses.append(_SAME_CLIENT)
    others = (NetworkUse(name=name) for name in (f"{ENTRY}-public", *settings.networks))
    return evolve(
        task,
        image=settings.image,
        entrypoint=("traefik",),
        command=(f"--providers.file.directory={_FOLDER}", *addresses, *_arguments(settings)),
        user="65534:65534",
        options={"cap_drop": ["ALL"], "security_opt": ["no-new-privileges"]},
        networks=(*others, NETWORK),
        files=(FileUse(kind=FileKind.CONFIG, source=ENTRY, target=_FOLDER, form=FileForm.FOLDER),),
    )


def _as_process(task: TaskSpec, settings: EntrySettings) -> TaskSpec:
    addresses = " ".join(f"--entrypoints.{name}.address=:${name.upper()}_PORT" for name in PORTS)
    program, ports = shlex.quote(settings.program), PORTS | {HELD: HELD_PORT}
    offered = f"{program} --help | grep -qi notappendxforwardedfor"
    line = (
        f"exec {program} {addresses} --entrypoints.{HELD}.address=127.0.0.1:$HELD_PORT "
        f"$({offered} && echo {_SAME_CLIENT}) "
        '--providers.file.directory="$MESHSWARM_CONFIGS_DIR" "$@"'
    )
    return evolve(
        task,
        runtime=RuntimeKind.PROCESS,
        command=("sh", "-c", line, "sh", *_arguments(settings)),
        port_variables={f"{name.upper()}_PORT": port for name, port in ports.items()},
        files=(FileUse(kind=FileKind.CONFIG, source=ENTRY, target=START_FILE),),
    )


def _arguments(settings: EntrySettings) -> Iterator[str]:
    yield from (
        "--providers.file.watch=false",
        "--providers.providersthrottleduration=0s",
        "--ping.manualrouting=true",
        "--api.dashboard=false",
        "--log.format=json",
        "--global.checknewversion=false",
        "--global.sendanonymoususage=false",
        # A request for a task on a lost host goes to another task after this time.
        "--serverstransport.forwardingtimeouts.dialtimeout=3s",
    )
    own = [argument.lower() for argument in settings.arguments]
    if not any(address.startswith("--metrics.prometheus") for address in own):
        yield "--metrics.prometheus.manualrouting=true"  # only the agent has a route to them
        yield "--metrics.prometheus.addentrypointslabels=false"
        yield f"--metrics.prometheus.buckets={','.join(f'{ms / 1_000:g}' for ms in BUCKETS_MS)}"
    if not any(address.startswith("--metrics.prometheus.addrouterslabels") for address in own):
        yield "--metrics.prometheus.addrouterslabels=true"  # only routers count final 502 answers
    yield f"--entrypoints.{HELD}.forwardedheaders.insecure=true"  # the first pass has checked them
    for name in (*PORTS, HELD):
        point = f"--entrypoints.{name}"
        yield f"{point}.transport.respondingtimeouts.readtimeout=1h"  # 60 s would cut uploads
        yield f"{point}.transport.lifecycle.gracetimeout={_GRACE_S}s"
        if name != HELD and (trusted := ",".join(settings.trusted_proxies)):
            yield f"{point}.proxyprotocol.trustedips={trusted}"
            yield f"{point}.forwardedheaders.trustedips={trusted}"
    yield from settings.arguments
