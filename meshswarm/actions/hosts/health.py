"""Judge hosts: what would fail later, and whether the cluster can spare a node for a restart."""

import asyncio
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import frozen
from packaging.version import InvalidVersion, Version

from meshswarm.actions.hosts.facts import (
    AFTER_SNAP,
    OLDEST_LINUX,
    SNAP,
    Facts,
    HostNode,
    docker_package,
)
from meshswarm.actions.hosts.layout import DATA, PORT, RELEASES, UNIT
from meshswarm.actions.hosts.steps import (
    NO_MIRROR,
    SoftwareGoal,
    mirror_packages,
    missing_packages,
    restic_for,
    uses_docker,
)
from meshswarm.answers import LOCKED, Answer, ManagerStatus, leader_of
from meshswarm.client import Client
from meshswarm.errors import Unavailable, WaitTimedOut
from meshswarm.features.backup.restic import HOW_TO_INSTALL, OLDEST
from meshswarm.ids import NodeId
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import Node, NodeState
from meshswarm.network.devices import clash
from meshswarm.reports.managers import LAG_MAX
from meshswarm.store.versions import too_old
from meshswarm.store.view import Table, View

# --- whether a node works, and the cluster can spare it -------------------------------------------

LOOK_S = 0.3


@frozen
class ClusterHealth:
    """The nodes and members of a cluster, with the answers of its managers."""

    view: View
    answers: list[Answer]

    @property
    def leader(self) -> ManagerStatus | None:
        """Return the status of the leader, if there is one."""
        return leader_of(self.answers)

    @property
    def members(self) -> dict[bytes, Member]:
        """Return the nodes that belong to the cluster, by their public keys."""
        return {
            member.public_key: member
            for member in self.view.members.values()
            if member.role is not MemberRole.CLIENT and not member.is_removed
        }

    def version_of(self, node_id: NodeId) -> str:
        """Return the version of meshswarm that the node has last reported, which may be empty."""
        node = self.view.nodes.get(node_id)
        return node.description.meshswarm_version if node else ""

    def trouble_of(self, node_id: NodeId, before: Node | None = None) -> str | None:
        """Return why the node does not work yet, or None if it does.

        With `before`, it must have restarted since, and must offer all that it offered then.
        """
        statuses = [answer.status for answer in self.answers if answer.status is not None]
        if any(status.id == node_id and status.raft_state == LOCKED for status in statuses):
            return "it waits for `meshswarm cluster unlock`"
        node, member = self.view.nodes.get(node_id), self.view.members.get(node_id)
        if node is None or (before is not None and node.incarnation <= before.incarnation):
            return "it has not reported to the managers"
        if node.state is not NodeState.READY or node.restart_ms:
            return f"it is {'restarting' if node.restart_ms else node.state.value}"
        if before and not set(before.description.runtimes) <= set(node.description.runtimes):
            return "one of its runtimes does not answer"
        if before and before.is_wired and not node.is_wired:
            return "it is not back in the overlay"
        if member and member.role is MemberRole.MANAGER and node_id not in self._sound_voters():
            return "it does not vote, or lacks part of the log"
        return None

    def against_restart(self, node_id: NodeId) -> str | None:
        """Return why a restart of this node would cost the majority, or None if it would not.

        One or two managers have no majority during any restart, so it is allowed if all work.
        """
        if self.leader is None:
            return "no manager leads"
        voters, sound = self.leader.voters, self._sound_voters()
        needed = min(len(voters) // 2 + 1, len(voters) - 1)
        if node_id not in voters or len(sound - {node_id}) >= needed:
            return None
        failing = sorted(name for other, name in voters.items() if other not in sound | {node_id})
        return f"its restart would cost the majority: first repair {', '.join(failing)}"

    def _sound_voters(self) -> set[NodeId]:
        """Return the voters that follow the leader and have its log."""
        if (leader := self.leader) is None:
            return set()
        # The leader clears `active` at each check of its quorum, so a manager's own word is better.
        follows = {peer.name: peer.active for peer in leader.peers}
        for answer in self.answers:
            own = answer.status
            follows[answer.name] = bool(own and own.leader_id == leader.id and not own.recovering)
        sound = {peer.name for peer in leader.peers if follows[peer.name] and peer.lag <= LAG_MAX}
        sound.add(leader.name)
        return {node_id for node_id, name in leader.voters.items() if name in sound}


async def health_of(client: Client) -> ClusterHealth:
    """Return the cluster's health."""
    return ClusterHealth(await client.read(Table.NODES, Table.MEMBERS), await client.statuses())


async def until_working(
    client: Client, node: HostNode, before: Node | None, *, timeout_s: float, steady_s: float = 0.0
) -> None:
    """Wait until the node has worked for `steady_s`, as `ClusterHealth.trouble_of` judges it.

    :raises WaitTimedOut: with the last trouble.
    """
    deadline, since = time.monotonic() + timeout_s, None
    while True:
        try:
            health = await health_of(client)
            # The first leader of a new cluster takes a moment to record its members.
            member = health.members.get(node.public_key)
            trouble = health.trouble_of(member.id, before) if member else "it is not a member"
        except Unavailable as error:
            trouble = error.message
        since = None if trouble else since or time.monotonic()
        if since is not None and time.monotonic() - since >= steady_s:
            return
        if trouble and time.monotonic() >= deadline:
            raise WaitTimedOut(
                f"{node.name} does not work after {timeout_s:g} s: {trouble}",
                details=["`journalctl --unit meshswarm` on its host may say why"],
            )
        await asyncio.sleep(LOOK_S)


# --- what would fail later, found before anything is changed --------------------------------------

MACHINES = ("x86_64", "aarch64")

_OWN_LINES = ("User=", "Group=", "Environment=", "EnvironmentFile=")
"""A node that loses one of these lines of its unit may no longer find its files or its engine."""

_OLDEST_NFT = (1, 0)
"""Earlier releases cannot parse the rules for a published port that differs from its target."""

_SPARE_POOLS = ("172.28.0.0/14", "198.18.0.0/15")
"""The ranges to suggest if the default pool is taken. Docker uses the first one late, and the
second is reserved for benchmarks (RFC 2544)."""

_KEEP_RULES = "# For reboots, add each rule from `-I` on to /etc/iptables/rules.v4"
"""`netfilter-persistent save` would also save Docker's rules of the moment."""

_FROM_DOCKER = "Docker's own repository has it: https://docs.docker.com/engine/install/"


def against_install(facts: Facts, goal: SoftwareGoal) -> Iterator[str]:
    """Yield the reasons why the build cannot be installed on the host."""
    if facts.kernel != "Linux":
        yield f"it runs {facts.kernel}, and nodes need Linux"
        return
    if facts.machine not in MACHINES or not facts.is_64_bit:
        yield f"it needs a 64-bit system on {' or '.join(MACHINES)}"
    if not facts.glibc or not facts.has_systemd:
        yield "it needs systemd and glibc; `meshswarm help hosts` says how to install by hand"
    if reason := too_old("its node", _running_version(facts)):
        yield reason
    yield from _against_programs(facts, goal)
    kept = goal.unit.splitlines()
    own = [
        line for line in facts.unit.splitlines() if line.startswith(_OWN_LINES) and line not in kept
    ]
    if own:
        names = ", ".join(dict.fromkeys(line.partition("=")[0] for line in own))
        yield f"{UNIT} would lose its {names}: move that to `systemctl edit meshswarm`"


def _running_version(facts: Facts) -> str:
    """Return the version in the name of the build that runs; "" if none of these builds runs."""
    folder, _, build = facts.running.rpartition("/")
    return build.partition("-")[0] if folder == RELEASES else ""


def _against_programs(facts: Facts, goal: SoftwareGoal) -> Iterator[str]:
    lacking = [] if facts.installer else missing_packages(facts)
    is_known = docker_package(facts.installer, facts.system)
    if goal.docker_on(facts) and not facts.has_docker and not is_known:
        lacking.append(f"Docker. {_FROM_DOCKER}")
    if goal.docker_on(facts) and facts.is_docker_snap:
        yield f"{SNAP}: {AFTER_SNAP}"
    if lacking:
        yield f"install these yourself, since no packages are known for it: {', '.join(lacking)}"


def against_entry(
    facts: Facts, goal: SoftwareGoal, cluster_id: str | None, runtimes: Collection[str]
) -> Iterator[str]:
    """Yield the reasons why the host cannot get a node of this cluster; None is a new cluster."""
    if facts.node is not None and facts.node.cluster_id != cluster_id:
        yield (
            f"it belongs to another cluster, {facts.node.cluster_name}.\n"
            "      To use that cluster from here, run `meshswarm client add NAME --role admin` on "
            "a manager.\n"
            "      To take the host out, run `meshswarm node leave` and `meshswarm uninstall`."
        )
        return
    if facts.becomes_witness and not facts.is_witness:
        yield "its node is not a witness: first run `meshswarm node leave` and `uninstall` there"
    if facts.is_witness and not facts.becomes_witness:
        yield (
            "its node is a witness: name it with --witness, or to make it a server, first run "
            "`meshswarm node leave` and `uninstall` there"
        )
    if facts.is_active:
        return
    yield from against_install(facts, goal)
    if facts.is_port_taken:
        yield f"a process listens on TCP port {PORT}: `ss -ltnp` shows which one"
    if facts.node is None and facts.has_data:
        yield f"{DATA} has the data of an earlier node: move it away"
    if uses_docker(runtimes) and not (goal.docker or facts.is_witness):
        yield from _against_docker(facts)


def _against_docker(facts: Facts) -> Iterator[str]:
    if facts.is_docker_snap:
        yield f"{SNAP}: {AFTER_SNAP}"
    elif not facts.has_docker and not docker_package(facts.installer, facts.system):
        yield f"Docker is missing. {_FROM_DOCKER}"
    elif not facts.has_docker:
        yield "Docker is missing: install it, or add `--docker` for that of the distribution"
    elif not facts.docker_runs:
        yield "Docker does not run: start it, or add `--docker`"


def cautions(facts: Facts) -> Iterator[str]:
    """Yield what will not work on the host after the install, each with its way out."""
    if facts.is_witness:
        return
    if trouble := restic_trouble(facts):
        yield trouble
    if lacks := list(against_mirror(facts)):
        yield f"{NO_MIRROR}: {'; '.join(lacks)}"
    if facts.nft_version and facts.nft_version < _OLDEST_NFT:
        yield "its nftables is older than 1.0, so published ports can fail: upgrade the system"


def against_mirror(facts: Facts) -> Iterator[str]:
    """Yield what the user must do before the host can mirror volumes."""
    if facts.linux_version and facts.linux_version < OLDEST_LINUX:
        yield f"install Linux {'.'.join(map(str, OLDEST_LINUX))} or later"
    if facts.lacking_modules:
        yield f"install a kernel that has {' and '.join(facts.lacking_modules)}"
    if not facts.installer and (names := mirror_packages(facts)):
        yield f"install {' and '.join(names)}"


def docker_cautions(facts: Facts, goal: SoftwareGoal) -> Iterator[str]:
    """Yield the troubles of Docker for `install` and `cluster upgrade`, which leave it alone
    without `--docker`. The node of the host may not need it."""
    if goal.docker or facts.is_witness:
        return
    if facts.is_docker_snap:
        yield f"{SNAP}: {AFTER_SNAP}"
    elif facts.docker_runs and facts.is_docker_disabled:
        yield "Docker does not start at a boot: `systemctl enable docker` changes that"
    elif not facts.has_docker and facts.node is None:
        is_known = docker_package(facts.installer, facts.system)
        yield "Docker is missing" + (
            ": `--docker` installs it" if is_known else f". {_FROM_DOCKER}"
        )


def restic_trouble(facts: Facts) -> str:
    """Return why backups cannot work on the host after the install, and what helps; or ""."""
    if restic_for(facts):
        return ""
    if facts.restic_version and facts.restic_version < OLDEST:
        own, oldest = (".".join(map(str, version)) for version in (facts.restic_version, OLDEST))
        return f"backups need restic {oldest} or newer, and it has {own}: {HOW_TO_INSTALL}"
    if "restic" in facts.programs or "restic" in missing_packages(facts):
        return ""
    lack = "backups need restic, and its system has no package that will do"
    if facts.installer == "dnf":
        return f"{lack}: enable EPEL and run `dnf install restic`, or {HOW_TO_INSTALL}"
    return f"{lack}: {HOW_TO_INSTALL}"


def overlap_on(facts: Facts, pool: str) -> str:
    """Return how a route will keep the host's new node out of the overlay; or ""."""
    own = facts.node.pool if facts.node else ""
    return "" if facts.is_active or facts.is_witness else clash(own or pool, facts.routes)


def spare_pool(hosts: Collection[Facts]) -> str:
    """Return a range that overlaps no route of these hosts, or else the word RANGE."""
    routes = [route for facts in hosts for route in facts.routes]
    return next((pool for pool in _SPARE_POOLS if not clash(pool, routes)), "RANGE")


def is_newer(version: str, goal: SoftwareGoal) -> bool:
    """Return whether this version, which a node has reported, is later than that of the build."""
    try:
        # A label such as `+patched` says nothing about the order.
        return Version(version.partition("+")[0]) > Version(goal.build.rpartition("-")[0])
    except InvalidVersion:
        return False  # the node has not reported yet


def candidates(hosts: Mapping[str, Facts]) -> dict[str, list[str]]:
    """Return the possible addresses of each host. One that several hosts have is of no use."""
    owners = Counter(address for facts in hosts.values() for address in facts.addresses)
    return {
        name: [address for address in facts.addresses if owners[address] == 1]
        for name, facts in hosts.items()
    }


def firewall_lines(firewall: str, sources: Sequence[str]) -> list[str]:
    """Return the commands that open this firewall to the nodes with these addresses."""
    udp = (PORT, PORT + 1)
    if firewall == "ufw":
        kinds = (f"port {PORT} proto tcp", "port {}:{} proto udp".format(*udp), "proto vrrp")
        return [f"ufw allow from {source} to any {kind}" for source in sources for kind in kinds]
    if firewall == "iptables":
        kinds = (f"tcp --dport {PORT}", "udp --dport {}:{}".format(*udp), "112")
        rules = (
            f"-I INPUT -s {source} -p {kind} -j ACCEPT" for source in sources for kind in kinds
        )
        return [*(f"iptables {rule}" for rule in rules), _KEEP_RULES]
    zone = "firewall-cmd --permanent --zone=internal"
    return [
        *(f"{zone} --add-source={source}" for source in sources),
        f"{zone} --add-port={PORT}/tcp",
        "{} --add-port={}-{}/udp".format(zone, *udp),
        f"{zone} --add-protocol=vrrp",
        f"{zone} --add-interface=mswg+",
        "firewall-cmd --permanent --zone=docker --add-interface=msbr+",
        "firewall-cmd --reload",
    ]


def ipv6_line(firewall: str) -> str:
    """Return the command that opens this firewall to the entry's clients that use IPv6."""
    if firewall == "ufw":
        return "ufw allow 80,443/tcp"
    if firewall == "iptables":
        return "ip6tables -I INPUT -p tcp -m multiport --dports 80,443 -j ACCEPT"
    return "firewall-cmd --permanent --add-port={80,443}/tcp && firewall-cmd --reload"
