"""The scripts for hosts run for real, with stand-ins for the programs of a system."""

import base64
import shutil
import subprocess
import sys
import tomllib

import pytest
from attrs import evolve

from meshswarm.actions.hosts import facts as looking
from meshswarm.actions.hosts import steps
from meshswarm.actions.hosts.host import words_of
from meshswarm.agent.network import programs
from tests.support.firewalls import LIKE_ORACLE
from tests.support.planned_hosts import EMPTY, GOAL, member_facts

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the scripts are for Linux hosts")

TOOLS = "cat flock grep mkdir mktemp mv readlink rm sed seq sh sync timeout"
"""The only real programs that a script finds."""

DEBIAN = evolve(EMPTY, programs=EMPTY.programs - {"keepalived"})
ROCKY = evolve(DEBIAN, installer="dnf", system="rocky 9.5")
MEMBER = steps.NewMember(address="10.0.0.1:4747", is_manager=True)


class System:
    """A folder with programs, in which the scripts run."""

    def __init__(self, folder):
        self.folder, self.bin = folder, folder / "bin"
        self.bin.mkdir()
        (folder / "calls").touch()
        for name in TOOLS.split():
            (self.bin / name).symlink_to(shutil.which(name))

    def program(self, name, script=""):
        """Add a stand-in that notes each call."""
        (self.bin / name).write_text(f'#!/bin/sh\necho "{name} $*" >> calls\n{script}\n')
        (self.bin / name).chmod(0o755)

    def calls(self, *names):
        lines = (self.folder / "calls").read_text().splitlines()
        return [line for line in lines if line.startswith(names)]

    def run(self, script):
        """Run the script, which takes this folder for /proc, /snap and /usr."""
        for place in ("/proc/", "/snap/", "/usr/"):
            script = script.replace(place, f"{self.folder}{place}")
        options = {"cwd": self.folder, "env": {"PATH": str(self.bin)}, "input": "", "text": True}
        return subprocess.run(["/bin/sh", "-euc", script], capture_output=True, **options)

    def install(self, facts):
        return self.run(steps.prepare(facts, GOAL)[0].script)

    def write(self, name, text):
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / name).write_text(text)

    def facts(self):
        return looking.facts_in(self.run(looking.SCRIPT).stdout)


@pytest.fixture
def system(tmp_path):
    return System(tmp_path)


@pytest.mark.chaos
@pytest.mark.parametrize("variant", ["iptables-nft", "iptables-legacy"])
def test_iptables_counts_as_a_firewall_if_it_refuses_all_other_packets(system, variant):
    system.program("iptables", f'exec {programs.find(variant)} "$@"')

    def firewall_after(rules):
        assert 0 == system.run(f"iptables -F; iptables -P INPUT ACCEPT\n{rules}").returncode
        return system.facts().firewall

    def firewalls():
        yield firewall_after("iptables -P FORWARD DROP; iptables -A INPUT -s 192.0.2.9 -j DROP")
        yield firewall_after(LIKE_ORACLE)
        yield firewall_after("iptables -P INPUT DROP")
        system.program("ufw", "echo Status: active")
        yield firewall_after("iptables -P INPUT DROP")

    assert ["", "iptables", "iptables", "ufw"] == programs.inside(None, lambda: list(firewalls()))


# --- dnf ------------------------------------------------------------------------------------------

DNF = """case "$*" in
    upgrade*openssh-server*) [ -e held ] || : > new-openssh ;;
    install*) : > new-openssl ;;
esac"""

SSHD = """[ ! -e new-openssl ] || [ -e new-openssh ] ||
    { echo 'OpenSSL version mismatch' >&2; exit 255; }"""


@pytest.fixture
def rocky(system):
    """Return an older image, on which each package brings a newer OpenSSL."""
    for name, script in {"dnf": DNF, "sshd": SSHD, "rpm": '[ "$3" = openssh-server ]'}.items():
        system.program(name, script)
    return system


def test_sshd_still_works_after_dnf_has_brought_a_newer_openssl(rocky):
    assert 0 == rocky.install(ROCKY).returncode
    assert 0 == rocky.run("sshd -t").returncode
    wanted = ["dnf upgrade --assumeyes openssh-server", "dnf install --assumeyes keepalived"]
    assert wanted == rocky.calls("dnf")


def test_an_sshd_that_breaks_nevertheless_stops_the_install(rocky):
    rocky.write("held", "")
    done = rocky.install(ROCKY)
    assert 1 == done.returncode
    assert done.stderr.startswith("OpenSSL version mismatch\nsshd no longer works: run `dnf")


def test_a_host_without_openssh_gets_only_its_packages(system):
    system.program("dnf")
    system.program("rpm", "exit 1")
    assert 0 == system.install(ROCKY).returncode
    assert ["dnf install --assumeyes keepalived"] == system.calls("dnf")


# --- apt ------------------------------------------------------------------------------------------

APT_GET = """locked() { echo "E: Could not get lock $1. It is held by process 7" >&2; exit 100; }
naps=$(grep -c ^sleep calls)
case "$*" in
    *update) [ $naps -ge 3 ] || locked /var/lib/apt/lists/lock; : > lists ;;
    *) [ -e lists ] || { echo 'E: Unable to locate package keepalived' >&2; exit 100; }
       [ $naps -ge 5 ] || locked /var/cache/apt/archives/lock; : > installed ;;
esac"""


def test_packages_are_installed_once_others_have_released_the_locks_of_apt(system):
    system.program("apt-get", APT_GET)
    system.program("sleep")
    done = system.install(DEBIAN)
    assert (0, "", True) == (done.returncode, done.stderr, (system.folder / "installed").exists())


@pytest.mark.parametrize(
    ("error", "naps"),
    [("E: Failed to fetch", 0), ("E: Could not get lock /var/lib/apt/lists/lock", 120)],
)
def test_apt_is_repeated_only_for_a_lock_and_not_for_ever(system, error, naps):
    system.program("apt-get", f"echo '{error}' >&2; exit 100")
    system.program("sleep")
    done = system.install(DEBIAN)
    assert (1, error) == (done.returncode, done.stderr.splitlines()[-1])
    assert naps == len(system.calls("sleep"))


@pytest.mark.parametrize(
    ("unit", "first"),
    [("session-1.scope", "cloud-init status"), ("cloud-final.service", "apt-get")],
)
def test_cloud_init_ends_first_unless_it_has_started_the_command(system, unit, first):
    system.write("proc/self/cgroup", f"0::/system.slice/{unit}\n")
    system.program("cloud-init", "exit 2")  # it has ended with warnings
    system.program("apt-get")
    assert 0 == system.install(DEBIAN).returncode
    assert system.calls("cloud-init", "apt-get")[0].startswith(first)


# --- facts ----------------------------------------------------------------------------------------


def test_the_versions_of_restic_and_nftables_are_read(system):
    assert ((), ()) == (system.facts().restic_version, system.facts().nft_version)
    system.program("restic", "echo 'restic 0.12.1 compiled with go1.18.1 on linux/amd64'")
    system.program("nft", "echo 'nftables v0.9.8 (E.D.S.)'")
    assert ((0, 12), (0, 9)) == (system.facts().restic_version, system.facts().nft_version)


@pytest.mark.parametrize(
    ("root", "is_snap"),
    [("/var/snap/docker/common/var-lib-docker", True), ("/var/lib/docker", False)],
)
def test_the_snap_is_known_by_its_folder_although_sudo_hides_its_command(system, root, is_snap):
    system.program("docker", f'echo "$5" | sed "s,{{{{.DockerRootDir}}}},{root},"')
    (system.folder / "snap/bin").mkdir(parents=True)
    (system.bin / "docker").rename(system.folder / "snap/bin/docker")
    assert is_snap == system.facts().is_docker_snap


def test_routes_are_read_without_iproute2(system):
    rows = ["Iface\tDestination\tGateway\tFlags\tRefCnt\tUse\tMetric\tMask\tMTU\tWindow\tIRTT"]
    rows += ["eth0\t00000000\t010200C0\t0003\t0\t0\t0\t00000000\t0\t0\t0"]
    rows += ["eth1\t0000D00A\t0100000A\t0003\t0\t0\t0\t0000F0FF\t0\t0\t0"]
    system.write("proc/net/route", "\n".join([*rows, ""]))
    assert (("0.0.0.0/0", "eth0"), ("10.208.0.0/12", "eth1")) == system.facts().routes


@pytest.mark.parametrize("goal", [GOAL, evolve(GOAL, docker=True)])
def test_a_docker_that_was_started_by_hand_is_enabled_once(system, goal):
    systemctl = """case "$*" in
        "enable docker") : > enabled ;;
        "is-enabled docker.service") [ -e enabled ] && echo enabled || echo disabled ;;
    esac"""
    system.program("systemctl", systemctl)

    def planned():
        facts = evolve(EMPTY, is_docker_disabled=system.facts().is_docker_disabled)
        return [step for step in steps.enter(facts, goal, MEMBER) if "Docker" in step.words]

    (step,) = planned()
    assert (0, []) == (system.run(step.script).returncode, planned())


# --- the node's own files -------------------------------------------------------------------------


def test_the_network_is_set_once_before_the_node_starts(system):
    settings = '[cluster]\nid = "c1"\n[node]\nname = "a"\n[[peers]]\nname = "a"\npublic_key = "k"\n'
    system.write("node.toml", settings)
    member = evolve(MEMBER, pool="172.28.0.0/14", outer_address="203.0.113.7")
    facts = evolve(member_facts("a"), is_active=False, config="node.toml")
    step = steps.enter(facts, GOAL, member)[-2]
    assert [0, 0] == [system.run(step.script).returncode for _ in range(2)]
    network = {"network": {"address": "203.0.113.7", "pool": "172.28.0.0/14"}}
    written = (system.folder / "node.toml").read_text()
    assert tomllib.loads(settings) | network == tomllib.loads(written)
    node = looking.facts_in(f"settings={base64.b64encode(written.encode()).decode()}").node
    assert "172.28.0.0/14" == node.pool
    assert step.words not in words_of(steps.enter(evolve(facts, node=node), GOAL, member))
