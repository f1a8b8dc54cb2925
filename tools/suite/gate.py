"""The parts of the release gate: what each one runs, its budget, and the files that can touch it.

A file that no part names, such as any module of the package, can touch them all.
"""

from dataclasses import replace

from tools.suite.parts import Part
from tools.suite.plans import BY_HOSTS, BY_SERVERS, WITH_ENGINE, host_tests, simulator
from tools.suite.release import GatePart

PREPARATION_MIN = 4
"""The first run on a machine installs programs, and builds the disks of servers."""

MANUAL = "meshswarm/docs/"
RIG = (
    *("tests/rig/", "tests/actions/git/checkouts.py", "tests/integration/test_http_entry.py"),
    *("tools/apps/", MANUAL),
)
"""The tests on hosts and servers, and all that they import or read."""

SUPPORT = ("tests/support/", "tests/conftest.py")

ONLY_CI = (
    *("README.md", "meshswarm/ARCHITECTURE.md", "meshswarm/CHANGELOG.md"),
    *("meshswarm/docs/internals/", "meshswarm/docs/performance.md"),
    *("tests/", "tools/references/", "tools/chaos/"),
)

SEEDS = {"ideal": 10, "mixed": 12, "mirrored": 50, "replicas": 15, "joins": 10, "growth": 10}
SEEDS |= {"conversion": 15, "second-loss": 10, "second-loss-postgres": 4, "postgres": 10}
SEEDS |= {"witness": 10, "witness-postgres": 4, "placement": 300, "mirror": 150}

APP_STEPS = ("cut-a", "cut-b", "cut-c", "network-cut", "release", "drain")
"""The steps with a rule that no test shows with real apps."""

APP_PAIRS = (("wordpress", "gitea"), ("redmine", "shop"))
"""Failovers gather all apps on one host. Four that start at once on two cores slow each other
down, and the rule about time would then measure the machine."""

NEWER_HOSTS = ("networks", "build", "images", "unlike_hosts", "disks", "registries")
"""The files of `tests/rig/` that depend most on the versions of Docker, buildx and nft."""

VM_STEPS = ("standby", "cut-standby", "cut-both", "apparmor", "guide-deploy")
"""Only virtual machines lose their page cache, and have cgroup v2 and AppArmor."""


def _rig_files(*names: str) -> list[str]:
    return [f"tests/rig/test_{name}.py" for name in names]


def _on_servers(name: str, budget_min: int, *files: str) -> GatePart:
    """Return the part that runs these files of `tests/rig/` on servers, two at a time."""
    arguments = (*BY_SERVERS, "-m", "not (long or soak)", *_rig_files(*files))
    command = Part(f"servers-{name}", WITH_ENGINE, arguments)
    return GatePart(command.name, budget_min, [command], (*SUPPORT, *RIG))


def parts() -> list[GatePart]:
    """Return all parts, those first that are likeliest to fail."""
    markers = "(gate_only or covered_by) and not (long or soak or servers)"
    more = replace(host_tests(markers, "tests/rig", "tests/docker"), name="more")
    on_one_engine = ("tests/docker/", "tests/agent/", "tests/compose/loading.py")
    apps = [
        Part(" and ".join(pair), ("-m", "tools.apps"), ("--app", *pair, "--step", *APP_STEPS))
        for pair in APP_PAIRS
    ]
    seeds = [replace(simulator(world, count), yields=False) for world, count in SEEDS.items()]
    newer = (*BY_HOSTS, "-m", "not (long or soak or covered_by)", *_rig_files(*NEWER_HOSTS))
    hosts = Part("hosts", ("-m", "tools.rig.newest"), newer)
    vm = Part("vm", ("-m", "tools.rig.vm"), VM_STEPS)
    later = [
        GatePart("more", 22, [more], (*SUPPORT, *RIG, *on_one_engine)),
        _on_servers("guide", 15, "tutorial", "first_server"),
        _on_servers("upgrade", 12, "upgrade", "over_ssh", "upgrade_power_cut"),
        _on_servers("faults", 15, "unhealthy_hosts", "chores", "witness", "mirror_memory"),
        GatePart("apps", 26, apps, (*SUPPORT, "tools/apps/")),
        GatePart("seeds", 6, seeds, SUPPORT),
        GatePart("hosts", 8, [hosts], (*SUPPORT, *RIG, "tools/rig/newest.py")),
        GatePart("vm", 28, [vm], (*SUPPORT, MANUAL, "tools/rig/vm/")),
    ]
    everything = (*ONLY_CI, *(path for part in later for path in part.paths))
    return [GatePart("ci", 44, [Part("ci", ("-m", "tools.suite"), ("--all",))], everything), *later]
