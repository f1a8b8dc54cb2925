"""Find the exceptions of a verdict: why a service stays down, and which data no copy has. Pure."""

from collections.abc import Iterable, Iterator, Sequence

from attrs import evolve

from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.entry.services import hosts_of, served_labels
from meshswarm.features.entry.decide.address import can_hold, nodes_for
from meshswarm.forecast.forecast_result import ServiceForecast
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.model.config import Config
from meshswarm.model.databases import buffering_of, database_of
from meshswarm.model.entry import DNS_TTL_S, ENTRY
from meshswarm.model.file import FileKind
from meshswarm.model.host_data import data_paths
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.standby import PROTECTION, Protection, VolumeGroup
from meshswarm.model.volume import LostNode
from meshswarm.reports.verdict import MOST_NAMED, Caveat, Gap
from meshswarm.store.lookups.protection import protection_of
from meshswarm.store.lookups.standby import is_bearable, volume_groups_of, why_cannot_start
from meshswarm.store.lookups.standby_prospects import whole_copies
from meshswarm.store.view import View

WHO = "{who}"
"""Stands for the services in a sentence, until `merged` has collected them."""

HELP = "see `meshswarm help standby`"
ONE_SERVER = Caveat(
    Gap.ONE_SERVER, "it is the only server", "three servers survive the loss of one", is_fatal=True
)


def no_majority(view: View) -> Caveat:
    """Return why nothing takes over after the loss of a manager that the majority needs."""
    managers = [node for node in view.nodes.values() if node.role is NodeRole.MANAGER]
    said = "it is the only manager" if len(managers) == 1 else "the other managers are no majority"
    if any(node.state is NodeState.DOWN for node in managers):
        way = (
            "keep three managers running, of which one may be a witness, and bring a lost one back"
        )
    elif len(managers) < 3:
        way = "use three managers, of which one may be a witness"
    else:
        way = "`meshswarm doctor` names the vote or link that is missing"
    return Caveat(Gap.NO_MAJORITY, f"{said}, so nothing takes over", way, is_fatal=True)


def why_down(end: View, spec: ServiceSpec, fate: ServiceForecast, lost: NodeId) -> Caveat:
    """Return why the service lacks tasks in the view `end`, long after the loss of a node."""
    rows, look = (
        volume_groups_of(end, spec.name),
        f"see `meshswarm simulate --kill {end.nodes[lost].name}`",
    )
    if not rows and writes_data(spec) and spec.on_lost_node is LostNode.WAIT:
        if spec.labels.get(PROTECTION) == Protection.EXEMPT.value:
            said = f"`standby: false` keeps {WHO} down until the lost server is back"
            return Caveat(Gap.EXEMPT, said, "a cache can set `on_lost_node: empty`", (spec.name,))
        line = "put `x-meshswarm: {standby: auto}` at the top, in place of any `standby: false`"
        way = "`meshswarm plan` says why" if protection_of([spec]) else line
        found = Caveat(Gap.NO_STANDBY, f"the data of {WHO} has no standby", way)
    elif stuck := next(filter(None, (_why_stuck(end, row, lost) for row in rows)), None):
        found = stuck
    elif fate.serving:
        found = Caveat(Gap.FEWER_REPLICAS, f"fewer replicas of {WHO} run afterwards", look)
    else:
        found = Caveat(Gap.STAYS_DOWN, f"no other server can run {WHO}", look)
    is_fatal = found.code is not Gap.FEWER_REPLICAS
    return evolve(found, services=(spec.name,), is_fatal=is_fatal)


def _why_stuck(end: View, row: VolumeGroup, lost: NodeId) -> Caveat | None:
    if row.primary != lost:
        obstacle = why_cannot_start(end, row, row.primary)
        return Caveat(Gap.CANNOT_START, obstacle, HELP) if obstacle else None
    if not (offers := [standby.offer for standby in row.standbys if standby.offer]):
        state = "is on a server that is down" if whole_copies(end, row) else "is missing"
        said = f"a complete copy of the data of {WHO} {state}"
        return Caveat(Gap.NO_COPY, said, "see `meshswarm volume ls`")
    if any(is_bearable(end, row, offer) for offer in offers):
        return None
    said = f"the copy of {WHO} may lack too many writes, so the takeover waits for you"
    return Caveat(Gap.COPY_BEHIND, said, "see `max_loss`, and `meshswarm volume ls`")


def writes_data(spec: ServiceSpec) -> bool:
    """Return whether the service writes a volume or a path that binds it to its node."""
    written = {mount.source for mount in spec.task.mounts if not mount.read_only}
    has_data = data_paths(spec) or written & volumes_of(spec.task).keys()
    return bool(has_data) and not spec.mode.is_global


def of_data(view: View, services: Sequence[Service]) -> Iterator[Caveat]:
    """Yield the ways in which these services come back with less data than their copies promise."""
    groups: dict[str, tuple[str, ...]] = {}
    for service in (service for service in services if not service.spec.mode.is_global):
        spec, name = service.spec, (service.spec.name,)
        rows = volume_groups_of(view, spec.name)
        groups |= {row.id: name for row in rows[:1] if row.id not in groups}
        tasks = (task for task in view.tasks_of(service.id) if task.is_live)
        is_bare = database_of(spec.task) and not spec.task.mounts  # a plan knows no image's volumes
        if not rows and writes_data(spec) and spec.on_lost_node is LostNode.EMPTY:
            said = f"the data of {WHO} starts empty on another server"
            yield Caveat(Gap.STARTS_EMPTY, said, "`on_lost_node: empty` asks for that", name)
        elif any(is_bare or task.status.has_unnamed_volumes for task in tasks):
            said = f"the unnamed volumes of {WHO} start empty on another server"
            yield Caveat(Gap.STARTS_EMPTY, said, "a deploy with a standby copies them", name)
        if rows and (rule := buffering_of(spec.task, _configs(view, spec))):
            yield Caveat(
                Gap.IN_MEMORY, f"{_short(spec.name, spec.stack)} {rule.effect}", rule.help, name
            )
    if len(groups) > 1 and not all(view.volume_sets[key].policy.streams for key in groups):
        said = f"the data of {WHO} comes back from different moments"
        way = "`standby: auto` copies it together, if the services can share a node"
        if any(view.volume_sets[key].policy.streams for key in groups):
            way = "give PostgreSQL `standby: true`, so that `standby: auto` copies it together"
        yield from (Caveat(Gap.DIFFERENT_MOMENTS, said, way, name) for name in groups.values())


def _configs(view: View, spec: ServiceSpec) -> Iterator[str]:
    uses = (use for use in spec.task.files if use.kind is FileKind.CONFIG)
    for config in map(view.content, uses):
        if isinstance(config, Config):
            yield config.data.decode(errors="replace")


def of_address(now: View, rest: View, services: Sequence[Service]) -> Iterator[Caveat]:
    """Yield why the domains of these services could go on leading to a lost server. The cluster
    cannot see a load balancer, so none of these exceptions is fatal."""
    if (entry := now.http_entries.get(ENTRY)) is None or ENTRY not in rest.service_ids:
        return
    settings, report = entry.settings, entry.dns
    floats = settings.address or settings.address_command
    has_spare = floats and sum(map(can_hold, nodes_for(now, settings))) > 1
    way = "use `meshswarm entry dns`, a floating address or a load balancer"
    way = "see `meshswarm entry ls`" if floats or settings.dns else way
    known = {records.name: records for records in report.domains}
    for spec in (service.spec for service in services):
        for found in map(known.get, sorted(hosts_of(served_labels(spec)))):
            if found and not (found.obstacle or report.error):
                said = f"clients of {WHO} may try the lost server for {DNS_TTL_S} s more"
                yield Caveat(Gap.CACHED_ADDRESS, said, "they cache its DNS record", (spec.name,))
            elif not has_spare or (found and set(found.addresses) & set(report.own)):
                said = f"the address of {WHO} may stay at the lost server"
                yield Caveat(Gap.FIXED_ADDRESS, said, way, (spec.name,))


def merged(stack: str, caveats: Iterable[Caveat]) -> tuple[Caveat, ...]:
    """Return each exception once, with all of its services. The fatal ones come first."""
    found: dict[tuple[Gap, str], Caveat] = {}
    for caveat in caveats:
        known = found.setdefault(key := (caveat.code, caveat.sentence), caveat)
        found[key] = evolve(known, services=tuple(sorted({*known.services, *caveat.services})))

    def named(caveat: Caveat) -> Caveat:
        who = listed([_short(name, stack) for name in caveat.services], most=MOST_NAMED)
        return evolve(caveat, sentence=caveat.sentence.replace(WHO, who))

    return tuple(sorted(map(named, found.values()), key=lambda caveat: not caveat.is_fatal))


def _short(service: str, stack: str | None) -> str:
    return service.removeprefix(f"{stack}_")
