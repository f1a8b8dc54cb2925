"""Find the problems in the setup of a cluster's hosts, published ports and certificates."""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from ipaddress import ip_address
from itertools import groupby

from meshswarm.answers import LOCKED, Answer
from meshswarm.entry.routing import route, sources_of, unused_middlewares, wanted_names
from meshswarm.formats.wording import first_few, listed
from meshswarm.model.entry import ENTRY, Certificate
from meshswarm.model.node import NodeState
from meshswarm.reports.overlay import ENCRYPTING, MOST_NAMED, Overlay, port_troubles
from meshswarm.reports.problems.codes import ADVICE, ERROR, WARNING, Code
from meshswarm.reports.problems.problem import Problem, run
from meshswarm.store.view import View

BUSY_MS = 200.0
"""An event loop that is usually later than this points to a busy processor."""

SLOW_SYNC_MS = 20.0
"""If a small synced write usually takes longer than this, the manager slows down every change."""

OLDEST_ENGINE = (20, 10)
"""Older engines do not create containers for a platform."""

MAX_NAMES = 5
"""The number of hosts that are named for each release. The others are counted."""


def of_setup(view: View, answers: Sequence[Answer]) -> Iterator[Problem]:
    """Yield the problems that the state shows, and the answers of the managers if there are any."""
    yield from _of_addresses(view, answers)
    yield from _of_releases(view, answers)
    yield from _of_manager_hosts(answers)
    yield from _of_engines(view)
    yield from _of_transport(view)
    specs = (service.spec for service in view.sorted_services() if service.spec.task.ports)
    for names, (said, cure) in port_troubles(view, specs).items():
        subject = ",".join(sorted(names))
        yield Problem(Code.PORT_UNSERVED, subject, said, cure)


def means_itself(address: str) -> bool:
    """Return whether `HOST:PORT` means the machine that uses it, as 127.0.0.1 does."""
    host = address.rpartition(":")[0].strip("[]")
    try:
        return ip_address(host.partition("%")[0]).is_loopback
    except ValueError:
        return host == "localhost"


def _of_addresses(view: View, answers: Sequence[Answer]) -> Iterator[Problem]:
    nodes = view.sorted_nodes()
    addresses = {answer.name: answer.address for answer in answers}
    addresses |= {node.name: node.address for node in nodes if node.address}
    local = [name for name, address in addresses.items() if means_itself(address)]
    hostnames = {node.description.hostname for node in nodes} - {""}
    if len(local) == len(addresses) and len(hostnames) <= 1:
        return  # all nodes are on one host
    for name in local:
        said = f"{name} has the address {addresses[name]}, which means another host on each node"
        yield Problem(Code.ADDRESS_LOCAL, name, said)


def releases_of(view: View, answers: Sequence[Answer]) -> dict[str, list[str]]:
    """Return the names of the nodes by their releases. Nodes that are down do not count."""
    up = (node for node in view.sorted_nodes() if node.state is not NodeState.DOWN)
    versions = {node.name: node.description.meshswarm_version for node in up}
    versions |= {answer.name: answer.status.version for answer in answers if answer.status}
    return {
        release: [name for name in versions if versions[name] == release]
        for release in sorted(set(versions.values()) - {""})
    }


def _of_releases(view: View, answers: Sequence[Answer]) -> Iterator[Problem]:
    if len(releases := releases_of(view, answers)) > 1:
        parts = (f"{release} on {first_few(on, MAX_NAMES)}" for release, on in releases.items())
        said = "nodes have different releases"
        yield Problem(Code.MIXED_RELEASES, "cluster", said, "; ".join(parts))


def _of_manager_hosts(answers: Sequence[Answer]) -> Iterator[Problem]:
    for status in (x.status for x in answers if x.status and x.status.raft_state != LOCKED):
        name, metrics = status.name, status.metrics
        yield from of_sync(name, metrics.fsync_p50_ms or 0, status.election_timeout_ms)
        if (lag_ms := metrics.loop_lag_p99_ms or 0) > BUSY_MS:
            said = f"{name} is up to {lag_ms:.0f} ms late"
            yield Problem(Code.MANAGER_BUSY, name, said, "its processors are busy")
        if missing := sorted(program for program, has in status.git_programs.items() if not has):
            said = f"{name} cannot follow git sources when it leads"
            yield Problem(Code.GIT_MISSING, name, said, more=(f"install {listed(missing)} there",))


def of_sync(name: str, sync_ms: float, election_timeout_ms: int) -> Iterator[Problem]:
    """Yield a problem if a small synced write usually takes too long on a manager's disk."""
    is_fatal = 2 * sync_ms > election_timeout_ms
    if is_fatal or sync_ms > SLOW_SYNC_MS:
        fatal = f"managers lose their leader (election_timeout_ms = {election_timeout_ms})"
        yield Problem(
            Code.DISK_SLOW,
            name,
            f"a small synced write takes {sync_ms:.3g} ms on {name}",
            fatal if is_fatal else "every change waits for it",
            severity=ERROR if is_fatal else ADVICE,
            remedies=run(Code.DISK_SLOW.command, name),
        )


def engine_too_old(version: str) -> str:
    """Return a sentence if an engine is too old. A version that cannot be read is new enough."""
    parts = version.split(".")[:2]
    is_known = len(parts) == 2 and all(part.isdecimal() for part in parts)
    if not is_known or tuple(map(int, parts)) >= OLDEST_ENGINE:
        return ""
    oldest = ".".join(map(str, OLDEST_ENGINE))
    return f"the container engine {version} is older than {oldest}, the oldest that is supported"


def _of_engines(view: View) -> Iterator[Problem]:
    for node in view.servers():
        if node.state is NodeState.READY and (
            why := engine_too_old(node.description.engine_version)
        ):
            yield Problem(Code.ENGINE_OLD, node.name, f"{node.name} needs a newer engine", why)


def _of_transport(view: View) -> Iterator[Problem]:
    """Yield a problem if an overlay without other problems carries plain text."""
    overlay = Overlay(view)
    plain = [node for node in overlay.wired if not node.description.wire.public_key]
    names = listed([node.name for node in plain], most=MOST_NAMED)
    is_gap = overlay.encrypting and any(node.description.wire.lacks_wireguard for node in plain)
    if plain and len(overlay.wired) > 1 and not any(map(overlay.troubles, view.servers())):
        yield Problem(
            Code.PLAIN_TRAFFIC,
            "cluster",
            f"the traffic of tasks to and from {names} is plain text",
            ENCRYPTING,
            severity=WARNING if is_gap else ADVICE,
        )


# --- certificates, the DNS provider, and middlewares without effect -------------------------------


ORDER_FAILURES = 3
"""How many orders of a certificate must fail in a row. The third comes after 11 minutes."""

DNS_ALERT_MS = 300_000

LAST_PART, SOON_MS = 6, 30 * 86_400_000
"""A certificate expires soon in the last sixth of its life, but no earlier than its last month."""


def of_certificates(view: View, now_ms: int) -> Iterator[Problem]:
    """Yield the problems of the certificates that routes need."""
    entry = view.http_entries.get(ENTRY)
    stages = [(row, stage) for row in view.certificates.values() if (stage := _stage(row, now_ms))]
    if not stages or entry is None or ENTRY not in view.service_ids:
        return
    wanted = wanted_names(route(sources_of(view.services.values())), entry.settings)
    for row, stage in stages:
        if row.name in wanted:
            said = f"the certificate for {row.name} {stage}"
            if row.issued is not None:
                end = datetime.fromtimestamp(row.issued.not_after_ms // 1_000, UTC)
                said += f" (valid until {end:%Y-%m-%d %H:%M} UTC)"
            yield Problem(Code.CERTIFICATE, row.name, said, row.error, occurrence=stage)


def of_dns(view: View, now_ms: int) -> Iterator[Problem]:
    """Yield a problem if the DNS records would not follow the nodes."""
    entry = view.http_entries.get(ENTRY)
    if entry is None or (dns := entry.settings.dns) is None or ENTRY not in view.service_ids:
        return
    if why := entry.dns.error:
        said = f"the leader cannot update the DNS records at {dns.provider}"
        since_ms = entry.dns.failing_ms
        is_due = since_ms <= now_ms - DNS_ALERT_MS
        yield Problem(Code.DNS_FAILING, dns.provider, said, why, since_ms=since_ms, is_due=is_due)


def of_middlewares(view: View) -> Iterator[Problem]:
    """Yield a problem for each service with middlewares that no router uses."""
    sources = sources_of(view.services.values()) if ENTRY in view.service_ids else []
    for source, found in groupby(
        unused_middlewares(route(sources)), key=lambda middleware: middleware[0]
    ):
        names, app = [name for _, name in found], source.stack or source.name
        said = f"no router uses the middleware {listed(names)} of {source.name}"
        why = f"add the label traefik.http.routers.ROUTER.middlewares={','.join(names)}"
        code = Code.MIDDLEWARE_UNUSED
        yield Problem(code, source.name, said, more=(why,), services=(source.name,), app=app)


def _stage(row: Certificate, now_ms: int) -> str:
    """Return the trouble of a certificate in words; empty if it has none."""
    is_failing, issued = row.failures >= ORDER_FAILURES or (row.source and row.error), row.issued
    if issued is None:
        return ("cannot be used" if row.source else "cannot be obtained") if is_failing else ""
    left_ms = issued.not_after_ms - now_ms
    if left_ms < min(SOON_MS, (issued.not_after_ms - issued.not_before_ms) / LAST_PART):
        return "expires soon" if left_ms > 0 else "has expired"
    return ("cannot be replaced" if row.source else "cannot be renewed") if is_failing else ""
