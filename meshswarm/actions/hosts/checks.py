"""Find in the facts of hosts what would fail later, before anything is changed."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence

from packaging.version import InvalidVersion, Version

from meshswarm.actions.hosts.facts import Facts
from meshswarm.actions.hosts.layout import DATA, PORT, UNIT
from meshswarm.actions.hosts.packages import docker_package, python_package
from meshswarm.actions.hosts.steps import Goal, missing_packages

MACHINES = ("x86_64", "aarch64")

_OWN_LINES = ("User=", "Group=", "Environment=", "EnvironmentFile=")
"""A node that loses one of these lines of its unit may no longer find its files or its engine."""


def against_install(facts: Facts, goal: Goal) -> Iterator[str]:
    """Yield the reasons why the build cannot be installed on the host."""
    if facts.kernel != "Linux":
        yield f"it runs {facts.kernel}, and nodes need Linux"
        return
    if facts.machine not in MACHINES or not facts.is_64_bit:
        yield f"it needs a 64-bit system on {' or '.join(MACHINES)}"
    if not facts.glibc or not facts.has_systemd:
        yield "it needs systemd and glibc; `meshswarm help hosts` says how to install by hand"
    lacking = [] if facts.installer else missing_packages(facts)
    if not facts.python and not python_package(facts.installer, facts.system, facts.has_old_python):
        lacking.insert(0, "Python 3.11 or newer")
    if goal.docker and not facts.has_docker and not docker_package(facts.installer, facts.system):
        lacking.append("Docker")
    if lacking:
        yield f"install these yourself, since no packages are known for it: {', '.join(lacking)}"
    kept = goal.unit.splitlines()
    own = [one for one in facts.unit.splitlines() if one.startswith(_OWN_LINES) and one not in kept]
    if own:
        names = ", ".join(dict.fromkeys(line.partition("=")[0] for line in own))
        yield f"{UNIT} would lose its {names}: move that to `systemctl edit meshswarm`"


def against_entry(
    facts: Facts, goal: Goal, cluster_id: str | None, runtimes: Collection[str]
) -> Iterator[str]:
    """Yield the reasons why the host cannot get a node of this cluster; None is a new cluster."""
    if facts.node is not None and facts.node.cluster_id != cluster_id:
        yield (
            f"it belongs to another cluster, {facts.node.cluster_name}.\n"
            "      To use that cluster from here, run `meshswarm client add NAME` on a manager.\n"
            "      To take the host out, run `meshswarm node leave` and `meshswarm uninstall`."
        )
        return
    if facts.is_active:
        return
    yield from against_install(facts, goal)
    if facts.is_port_taken:
        yield f"a process listens on TCP port {PORT}: `ss -ltnp` shows which one"
    if facts.node is None and facts.has_data:
        yield f"{DATA} has the data of an earlier node: move it away"
    if goal.docker or (runtimes and "docker" not in runtimes):
        return
    if not facts.has_docker:
        yield "Docker is missing: install it, or add `--docker` for that of the distribution"
    elif not facts.docker_runs:
        yield "Docker does not run: start it, or add `--docker`"


def is_newer(version: str, goal: Goal) -> bool:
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
        ports = (f"{PORT} proto tcp", "{}:{} proto udp".format(*udp))
        return [f"ufw allow from {one} to any port {port}" for one in sources for port in ports]
    zone = "firewall-cmd --permanent --zone=internal"
    return [
        *(f"{zone} --add-source={one}" for one in sources),
        "{} --add-port={}/tcp --add-port={}-{}/udp".format(zone, PORT, *udp),
        f"{zone} --add-interface=mswg+",
        "firewall-cmd --permanent --zone=docker --add-interface=msbr+",
        "firewall-cmd --reload",
    ]
