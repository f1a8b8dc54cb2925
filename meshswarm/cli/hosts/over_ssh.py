"""Carry out `cluster create`, `node add`, `cluster upgrade` and `cluster reboot`."""

from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path

from attrs import evolve, field, frozen

from meshswarm.actions.hosts import joining, known, reboot, upgrade
from meshswarm.actions.hosts.health import ClusterHealth, health_of
from meshswarm.actions.hosts.host import Ask, Host, HostsJob, Plan
from meshswarm.actions.hosts.overlay_trial import OverlayResult, try_overlay
from meshswarm.actions.nodes.members import set_role
from meshswarm.actions.standby import conversions
from meshswarm.cli.contexts.connection import ask, cluster_used
from meshswarm.cli.hosts.dialogue import agree, new_job, opened
from meshswarm.cli.terminal.messages import say, say_notice, say_wrapped
from meshswarm.cli.terminal.options import Options
from meshswarm.contexts import named
from meshswarm.contexts.connection import doubt_managers
from meshswarm.contexts.files import choose, named_contexts, named_folder
from meshswarm.contexts.line import context_in, context_of
from meshswarm.errors import Conflict, NotFound, Unavailable
from meshswarm.formats.pasted_line import CONTEXT, decode
from meshswarm.formats.wording import listed
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.settings import ManagerRow


@frozen(kw_only=True)
class Choices:
    """The options that these commands share."""

    wheels: Path | None
    ssh_config: Path | None
    timeout_s: float
    yes: bool
    dry_run: bool
    docker: bool = False
    runtimes: Sequence[str] = ()
    addresses: Sequence[str] = ()
    pool: str = ""
    """The range of addresses for the networks of a new cluster; empty for the default."""
    state: bytes = field(default=b"", repr=False)
    """The backup with which a new cluster begins, as `NewMember.state`."""
    standby: bool = False
    """Whether a new cluster protects its stacks by default."""
    witness: str = ""
    """The host that becomes a witness, as the user names it to ssh."""


def create_cluster(
    options: Options, destinations: Sequence[str], name: str, managers: int | None, chosen: Choices
) -> None:
    """Make a cluster of these hosts, and a context with its name."""
    named.check_name(name)
    job = new_job(chosen.wheels, docker=chosen.docker)
    with opened([*destinations, *filter(None, [chosen.witness])], chosen.ssh_config) as hosts:
        if chosen.witness:
            hosts[-1].make_witness()
        verdict = form_cluster(options, hosts, job, name, managers, chosen)
    if verdict is not None:
        verdict.check(f"the cluster {name} runs")
        say(f"The cluster {name} runs, and commands here use it: `meshswarm node ls`")


def form_cluster(
    options: Options,
    hosts: Sequence[Host],
    job: HostsJob,
    name: str,
    managers: int | None,
    chosen: Choices,
) -> OverlayResult | None:
    """Do the work of `create_cluster` on hosts that are open.

    Return the verdict on the overlay, which the caller must check; None after a dry run.
    """
    file = named_contexts().get(name)
    saved = context_in(file) if file else None
    begun = [saved.cluster.id] if saved else []
    if begun and (hosts[0].facts.node is None or hosts[0].facts.node.cluster_id not in begun):
        raise Conflict(
            f"the context {name} exists already, and {hosts[0].name} is not in its cluster",
            hint=f"choose another name with `--cluster`, or `meshswarm context rm {name}`",
        )
    entry = joining.plan_cluster(
        hosts,
        job,
        name=name,
        managers=managers or joining.default_managers(len(hosts)),
        addresses=chosen.addresses,
        runtimes=chosen.runtimes,
        begun=begun,
        state=chosen.state,
        pool=chosen.pool,
        standby=chosen.standby,
    )
    if not agree(entry.plan, yes=chosen.yes, dry_run=chosen.dry_run):
        return None
    joining.begin(entry, job)
    # Only the host that began the cluster has its context, and it may not be named first now.
    context = saved or context_of(decode(CONTEXT, joining.context_line(entry)))
    named.add(name, context)
    asking = partial(ask, evolve(options, context=named_folder() / f"{name}.toml"))
    for host, member in entry.members.items():
        joining.enter(host, member, job, asking)
        _remember(context.cluster.id, [host], chosen, is_manager=member.is_manager)
        joining.await_node(host, job, asking, chosen.timeout_s)
        if member.begins:
            joining.end_beginning(entry)
    rows = tuple(
        ManagerRow(name=manager.name, address=manager.address, public_key=manager.public_key)
        for manager in asking(lambda client: client.managers())
    )
    named.add(name, evolve(context, managers=rows))
    choose(name)
    return _tried(hosts, asking, chosen, with_others=False)


def _tried(
    hosts: Sequence[Host], asking: Ask, chosen: Choices, *, with_others: bool
) -> OverlayResult:
    """Try the overlay of these hosts, and print all of the verdict but its failures."""
    own = [host.node.name for host in hosts if not host.node.is_witness]
    if not own:
        return OverlayResult()
    if with_others or len(own) > 1:
        say("try the overlay between the hosts")
    work = partial(try_overlay, own=own, with_others=with_others, timeout_s=chosen.timeout_s)
    verdict = asking(work)
    for warning in verdict.warnings:
        say_wrapped(f"warning: {warning}")
    if verdict.summary:
        say(verdict.summary)
    return verdict


def add_node(options: Options, destination: str, is_manager: bool, chosen: Choices) -> None:
    """Add this host to the cluster that commands use."""
    cluster_id, asking = cluster_used(options).id, partial(ask, options)
    job = new_job(chosen.wheels, docker=chosen.docker)
    with opened([destination], chosen.ssh_config or known.load(cluster_id).config) as (host,):
        if chosen.witness:
            host.make_witness()
        entry = joining.plan_node(
            host,
            job,
            asking,
            cluster_id=cluster_id,
            is_manager=is_manager,
            addresses=chosen.addresses,
            runtimes=chosen.runtimes,
        )
        if agree(entry.plan, yes=chosen.yes, dry_run=chosen.dry_run):
            joining.enter(host, entry.members[host], job, asking)
            if entry.promotes:
                say(f"promote {entry.promotes} to a manager")
                promote = partial(set_role, names=[entry.promotes], role=NodeRole.MANAGER)
                asking(partial(promote, wait_s=chosen.timeout_s, tell=say_notice))
            _remember(cluster_id, [host], chosen, is_manager=is_manager)
            joining.await_node(host, job, asking, chosen.timeout_s)
            _tried([host], asking, chosen, with_others=True).check(f"{host.node.name} has joined")


def upgrade_cluster(options: Options, destinations: Sequence[str], chosen: Choices) -> None:
    """Upgrade these hosts, or else all known hosts, of the cluster that commands use."""
    cluster_id, asking = cluster_used(options).id, partial(ask, options)
    doubt_managers()
    remembered = known.load(cluster_id)
    destinations = destinations or _known_hosts(cluster_id, asking(health_of), "upgrade")
    job = new_job(chosen.wheels, docker=False)
    with opened(destinations, chosen.ssh_config or remembered.config) as hosts:
        health = _health(cluster_id, hosts, chosen, asking)
        sizes = asking(partial(conversions.measure, view=health.view))
        plan = upgrade.plan_upgrade(hosts, job.goal, health, sizes)
        if agree(plan, yes=chosen.yes, dry_run=chosen.dry_run):
            _remember(cluster_id, hosts, chosen, is_manager=False)
            upgrade.upgrade(hosts, job, asking, chosen.timeout_s)
            _convert(upgrade.convertible(hosts, health), asking, chosen)


def convert_volumes(options: Options, chosen: Choices) -> None:
    """Convert the volume groups of release 0.6, on hosts that are upgraded already."""
    asking = partial(ask, options)
    view = asking(lambda client: client.read())
    rows, sizes = conversions.unconverted(view), asking(partial(conversions.measure, view=view))
    if not rows and not sizes.retained:
        say("no volume group of release 0.6 is left")
        return
    conversions.check_releases(view, rows, sizes)
    plan = Plan(steps=conversions.planned(view, rows, sizes))
    if agree(plan, yes=chosen.yes, dry_run=chosen.dry_run):
        _convert(rows, asking, chosen)


def _convert(rows: Sequence[VolumeGroup], asking: Ask, chosen: Choices) -> None:
    ids = [row.id for row in rows]
    asking(lambda client: conversions.convert_all(client, ids, chosen.timeout_s, say_notice))


def reboot_cluster(
    options: Options, destinations: Sequence[str], chosen: Choices, *, if_needed: bool
) -> None:
    """Reboot these hosts, or else all known hosts, of the cluster that commands use."""
    cluster_id, asking = cluster_used(options).id, partial(ask, options)
    health, remembered = asking(reboot.whole_health), known.load(cluster_id)
    if down := [node.name for node in health.view.sorted_nodes() if node.state is NodeState.DOWN]:
        hint = f"start it, or remove it: meshswarm node rm {down[0]}"
        raise Conflict(f"no host is rebooted while {down[0]} is down", hint=hint)
    if not destinations:
        destinations = _known_hosts(cluster_id, health, "reboot")
        if unknown := sorted(health.view.node_ids.keys() - remembered.hosts.keys()):
            say(
                f"warning: these nodes are left out, unless you name their hosts: {listed(unknown)}"
            )
    with opened(destinations, chosen.ssh_config or remembered.config) as hosts:
        plan = reboot.plan_reboot(hosts, health, if_needed=if_needed)
        due = [
            host
            for name, steps in plan.steps.items()
            for host in hosts
            if steps and host.name == name
        ]
        if agree(plan, yes=chosen.yes, dry_run=chosen.dry_run) and due:
            _remember(cluster_id, hosts, chosen, is_manager=False)
            reboot.reboot(due, asking, chosen.timeout_s, say_notice)


def _known_hosts(cluster_id: str, health: ClusterHealth, command: str) -> list[str]:
    names = {member.name for member in health.members.values()}
    if found := [to for name, to in known.load(cluster_id).hosts.items() if name in names]:
        return found
    raise NotFound(
        "this machine does not know the hosts of the cluster",
        hint=f"name them once: `meshswarm cluster {command} USER@HOST...`",
    )


def _health(cluster_id: str, hosts: Sequence[Host], chosen: Choices, asking: Ask) -> ClusterHealth:
    """Return the cluster's health. If only a tunnel through these hosts gets it, keep using one."""
    before = known.load(cluster_id)
    own = [host for host in hosts if host.facts.node and host.facts.node.cluster_id == cluster_id]
    try:
        return asking(reboot.whole_health)
    except Unavailable:
        if before.needs_tunnel or not own:
            raise
    try:
        _remember(cluster_id, own, chosen, is_manager=True)
        return asking(reboot.whole_health)
    except BaseException:  # the cluster itself does not answer
        known.save(cluster_id, before)
        raise


def _remember(cluster_id: str, hosts: Iterable[Host], chosen: Choices, *, is_manager: bool) -> None:
    """Save how ssh reaches these hosts, and for new managers, whether that is the only way."""
    before = known.load(cluster_id)
    nodes = {host.name: host.node for host in hosts}
    is_hidden = is_manager and not known.is_reached(node.address for node in nodes.values())
    if is_hidden and not before.needs_tunnel:
        say("note: this machine does not reach the managers' port, so commands go through ssh")
    now = evolve(
        before,
        hosts={**before.hosts, **{node.name: to for to, node in nodes.items()}},
        ssh_config=str(chosen.ssh_config or before.ssh_config),
        needs_tunnel=before.needs_tunnel or is_hidden,
    )
    known.save(cluster_id, now)
    doubt_managers()
