"""Collect the events of a deploy into a report: how it ended, and where its services answer."""

import re
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum

from attrs import evolve, frozen

from meshswarm.actions.events import (
    Accepted,
    Applied,
    Event,
    Progress,
    Proposing,
    Recorder,
    Result,
    Serving,
    Tell,
    ignore,
)
from meshswarm.actions.stacks.spec_changes import SpecChange, changes_of
from meshswarm.actions.waiting.slots import SlotProgress
from meshswarm.actions.waiting.wait import LINES_MAX
from meshswarm.compose.load import Loaded
from meshswarm.entry.labels import Router
from meshswarm.entry.routing import route, sources_of
from meshswarm.entry.services import goes_to_zero
from meshswarm.errors import MeshswarmError, OutcomeUnknown, RolledBack, Unavailable, WaitTimedOut
from meshswarm.ids import NodeId
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.model.file import PATH_LABEL
from meshswarm.model.network import Port
from meshswarm.model.node import Node
from meshswarm.model.service import Service
from meshswarm.network.endpoints import Standing, carries_traffic, standing_of
from meshswarm.reports.verdict import Verdict
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.view import Table, View

# --- the addresses at which services answer (pure) ------------------------------------------------

_PUBLISHED = re.compile(r"(?P<ip>.*):(?P<port>\d+)->(?P<inside>\d+/(?P<protocol>\w+))")
_PATH = re.compile(r"(?<!!)Path(?:Prefix)?\(`([^`]*)`\)")
_EVERYWHERE = ("", "0.0.0.0", "::")
_USUAL_PORTS = {"http": 80, "https": 443}


@frozen(kw_only=True)
class Address:
    """A place at which a service answers."""

    address: str
    """A URL for a route of the entry, or `HOST:PORT` for a published port."""
    protocol: str
    """`http` or `https` for a route; `tcp`, `udp` or `sctp` for a port."""
    node: str | None = None
    """The name of the node that has this address; None for a route by host name."""


def addresses_of(view: View, stack: str) -> dict[str, tuple[Address, ...]]:
    """Return the routes and then the published ports of each service that can answer.

    The view needs the services, tasks, nodes and HTTP entries.
    """
    return service_addresses(
        view, (service for service in view.services_of(stack) if _answers(view, service))
    )


def _answers(view: View, service: Service) -> bool:
    """Return whether a task serves, or a request would start one."""
    tasks = (task for task in view.tasks_of(service.id) if task.node_id is not None)
    standings = {standing_of(task, view.nodes.get(task.node_id or NodeId(""))) for task in tasks}
    return Standing.SERVING in standings or goes_to_zero(service.spec)


def service_addresses(view: View, services: Iterable[Service]) -> dict[str, tuple[Address, ...]]:
    """Return the same as `addresses_of`, for these services."""
    nodes = [node for node in view.sorted_nodes() if carries_traffic(node)]
    found = {
        service.spec.name: list(published(view, service, service.spec.task.ports))
        for service in services
    }
    if (entry := view.http_entries.get(ENTRY)) is not None and ENTRY in view.service_ids:
        for part in route(sources_of(view.services.values())):
            if part.source.name in found:
                found[part.source.name][:0] = _routes(part.routers, entry.settings, nodes)
    return {name: tuple(dict.fromkeys(own)) for name, own in found.items() if own}


def _routes(
    routers: Iterable[Router], settings: EntrySettings, nodes: list[Node]
) -> Iterator[Address]:
    """Yield a URL for each host and path. Where both schemes are served, only HTTPS is named."""
    schemes: dict[tuple[str, str], set[str]] = {}
    for router in routers:
        for place in _places(router):
            schemes.setdefault(place, set()).update(router.schemes)
    for (host, path), served in sorted(schemes.items()):
        if path.endswith("/") and (host, path[:-1]) in schemes:
            continue
        scheme = "https" if "https" in served else "http"
        port = settings.https_port if scheme == "https" else settings.http_port
        rest = ("" if port == _USUAL_PORTS[scheme] else f":{port}") + path
        if host:
            yield Address(address=f"{scheme}://{host}{rest}", protocol=scheme)
            continue
        for node in nodes:
            yield Address(
                address=f"{scheme}://{_host(node)}{rest}", protocol=scheme, node=node.name
            )


def _places(router: Router) -> Iterator[tuple[str, str]]:
    """Yield the host and the path of each alternative of the rule. Each is "" if any will do."""
    for case in router.rule.cases:
        is_plain = "!(" not in case and " || " not in case
        path = max(_PATH.findall(case), key=len, default="") if is_plain else ""
        hosts = [host for host in router.rule.hosts if f"Host(`{host}`)" in case]
        if hosts or "Host" not in case:  # a pattern for hosts gives no address
            yield from ((host, "" if path == "/" else path) for host in hosts or [""])


def published(view: View, service: Service, ports: Sequence[Port]) -> tuple[Address, ...]:
    """Return the addresses of these ports of the service."""
    return tuple(dict.fromkeys(_ports(view, service, ports)))


def _ports(view: View, service: Service, ports: Sequence[Port]) -> Iterator[Address]:
    """Yield the ports on which all nodes answer, and then those of the tasks that serve."""
    nodes = [node for node in view.sorted_nodes() if carries_traffic(node)]
    for port in ports:
        if port.is_ingress:
            yield from (_on(node, "", port.published, port.protocol.value) for node in nodes)
    own = {port.inside for port in ports if not port.is_ingress}
    for task in sorted(view.tasks_of(service.id), key=lambda task: (task.slot, task.id)):
        node = view.nodes.get(task.node_id) if task.node_id else None
        if node is not None and standing_of(task, node) is Standing.SERVING:
            for found in filter(None, map(_PUBLISHED.fullmatch, task.status.published)):
                if found["inside"] in own:
                    yield _on(node, found["ip"].strip("[]"), int(found["port"]), found["protocol"])


def _on(node: Node, ip: str, port: int, protocol: str) -> Address:
    host = _host(node) if ip in _EVERYWHERE else _bracketed(ip)
    return Address(address=f"{host}:{port}", protocol=protocol, node=node.name)


def _host(node: Node) -> str:
    """Return the node's address in the cluster, or its name if it has reported none."""
    known = (node.description.wire.address, *node.description.addresses)
    return _bracketed(next(filter(None, known), node.name))


def _bracketed(host: str) -> str:
    return f"[{host}]" if ":" in host else host


# --- the report -----------------------------------------------------------------------------------

APPLIED_TABLES = (Table.STACKS, Table.SERVICES, Table.JOBS)
"""The tables of `Applied.after`."""


class DeployOutcome(Enum):
    """How a deploy ended."""

    DEPLOYED = "deployed"
    """The stack runs as the file says."""
    ACCEPTED = "accepted"
    """The cluster has accepted the stack, and the deploy did not wait."""
    PAUSED = "paused"
    """A rollout that goes step by step has done its step, and waits for `service resume`."""
    REFUSED = "refused"
    """The deploy ended before it changed any service."""
    FAILED = "failed"
    ROLLED_BACK = "rolled_back"
    TIMEOUT = "timeout"
    """The wait timed out, and the cluster continues."""
    UNKNOWN = "unknown"
    """The contact with the cluster was lost after the stack was sent."""
    INTERRUPTED = "interrupted"

    @property
    def is_success(self) -> bool:
        """Return whether the command ends with exit code 0."""
        return self in (DeployOutcome.DEPLOYED, DeployOutcome.ACCEPTED, DeployOutcome.PAUSED)


@frozen(kw_only=True)
class ServiceReport:
    """The effect of a deploy on one service or job."""

    name: str
    effect: str | None = None
    """The cluster's answer, such as `updated`; None if the cluster has not accepted the stack."""
    changes: tuple[SpecChange, ...] = ()
    addresses: tuple[Address, ...] = ()
    """Where the service answers. Empty unless the deploy has waited for the stack with success."""
    reasons: tuple[str, ...] = ()
    """A sentence for each slot that was not as wanted when the deploy ended."""


@frozen(kw_only=True)
class DeployReport(Result):
    """The end of a deploy."""

    stack: str | None
    """The name of the stack; None if its file could not be read."""
    outcome: DeployOutcome
    revision: int | None
    """The stack's revision right after the cluster accepted the deploy; None if it has none."""
    services: tuple[ServiceReport, ...]
    error: MeshswarmError | None = None
    verdict: Verdict | None = None
    """Whether the stack survives the loss of a server; None unless the deploy has waited."""


class DeployRecorder(Recorder):
    """Passes on the events of a deploy, and makes its report.

    `deploy` raises its failures. A caller that wants a report of them too passes its own recorder
    as `tell`, and calls `report` with the error.
    """

    def __init__(self, loaded: Loaded | None, tell: Tell = ignore) -> None:
        super().__init__(tell)
        self._loaded = loaded
        self.is_sent = False
        """Whether the stack may have reached the cluster."""
        self._is_accepted = False
        self._applied = Applied(before=View(), after=View())
        self._slots: tuple[SlotProgress, ...] = ()
        self._end: View | None = None
        self._verdict: Verdict | None = None

    def __call__(self, event: Event) -> None:
        """Take an event."""
        match event:
            case Proposing():
                self.is_sent = True
            case Accepted():
                if self._is_accepted:  # moving in takes two deploys, and the first has the effects
                    self._tell(event)
                    return
                self._is_accepted = True
            case Applied():
                self._applied = event
            case Progress(slots):
                self._slots = slots
            case Serving(view, verdict):
                self._end, self._verdict = view, verdict
        super().__call__(event)

    def report(self, error: MeshswarmError | None = None) -> DeployReport:
        """Return the report of a deploy that has returned, or that has raised `error`."""
        name = None if self._loaded is None else self._loaded.spec.name
        stack = self._applied.after.stacks.get(name or "")
        return DeployReport(
            effects=self.result.effects,
            warnings=self.result.warnings,
            stack=name,
            outcome=self._success(name or "") if error is None else self._failure(error),
            revision=stack.revision if stack and stack.revision else None,
            services=() if self._loaded is None else tuple(self._services(self._loaded)),
            error=error,
            verdict=self._verdict,
        )

    def _success(self, stack: str) -> DeployOutcome:
        if self._end is None:
            return DeployOutcome.ACCEPTED
        rollouts = (self._end.rollouts.get(service.id) for service in self._end.services_of(stack))
        is_paused = any(rollout is not None and rollout.phase.is_paused for rollout in rollouts)
        return DeployOutcome.PAUSED if is_paused else DeployOutcome.DEPLOYED

    def _failure(self, error: MeshswarmError) -> DeployOutcome:
        if not self._is_accepted:
            is_open = self.is_sent and isinstance(error, OutcomeUnknown)
            return DeployOutcome.UNKNOWN if is_open else DeployOutcome.REFUSED
        for kind, outcome in (
            (RolledBack, DeployOutcome.ROLLED_BACK),
            (WaitTimedOut, DeployOutcome.TIMEOUT),
            (Unavailable, DeployOutcome.UNKNOWN),
        ):
            if isinstance(error, kind):
                return outcome
        return DeployOutcome.FAILED

    def _services(self, loaded: Loaded) -> Iterator[ServiceReport]:
        spec = loaded.spec
        if not self._is_accepted:
            names = {service.name for service in spec.services} | {job.name for job in spec.jobs}
            yield from (ServiceReport(name=name) for name in sorted(names))
            return
        changes = _changes(self._applied.before, self._applied.after, loaded)
        addresses = {} if self._end is None else addresses_of(self._end, spec.name)
        for name, effect in self.result.effects:
            missing = [slot for slot in self._slots if slot.service == name and not slot.is_done]
            yield ServiceReport(
                name=name,
                effect=effect,
                changes=changes.get(name, ()),
                addresses=addresses.get(name, ()),
                reasons=tuple(map(str, missing[:LINES_MAX])),
            )


def _changes(before: View, after: View, loaded: Loaded) -> dict[str, tuple[SpecChange, ...]]:
    """Return the changed values of each service and job of the stack that existed before."""
    name = loaded.spec.name
    paths = {
        content.name: content.labels[PATH_LABEL]
        for content in loaded.files
        if PATH_LABEL in content.labels
    }
    changes = {
        new.spec.name: changes_of(old.spec, new.spec, paths)
        for new in after.services_of(name)
        if (old := before.service_named(new.spec.name)) is not None
    }
    earlier = {job.spec.name: job.spec for job in jobs_of(before, name)}
    for job in (job.spec for job in jobs_of(after, name)):
        if (was := earlier.get(job.name)) is not None:
            own = changes_of(evolve(was, service=job.service), job, paths)
            changes[job.name] = changes_of(was.service, job.service, paths) + own
    return changes
