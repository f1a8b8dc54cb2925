"""From the facts of a host to refusals and steps."""

import base64
import shutil
import subprocess
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.hosts import health, steps
from meshswarm.actions.hosts.bundles import pinned
from meshswarm.actions.hosts.facts import HostNode, facts_in
from meshswarm.actions.hosts.host import Host, HostsJob, words_of
from meshswarm.actions.hosts.layout import BUNDLES, DATA, HOME, LINK, RELEASES
from meshswarm.actions.hosts.uninstall import (
    against_uninstall,
    against_unknown_state,
    pools_left,
    removal,
)
from meshswarm.cli.backup.cluster_backup import ORIGIN
from meshswarm.cluster.members.joining import FILE
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.node import leave_request, start
from meshswarm.node.root_key import NUMBER_FILE
from tests.support.builders import node, service, view
from tests.support.planned_hosts import EMPTY, GOAL, OLD, installed, member_facts

BARE = evolve(EMPTY, bundles=frozenset())
DOCKER = evolve(GOAL, docker=True)


def test_facts_are_read_between_other_lines_and_the_address_of_ssh_comes_first():
    settings = b'[node]\nname="a"\n[cluster]\nid="c1"\n[[peers]]\nname="a"\npublic_key="k"\n'
    lines = ["Welcome!", "hostname=a.example.org", "bits=64", "libc=glibc 2.36", "current="]
    lines += ["address=10.0.0.1", "address=169.254.0.1", "address=192.0.2.1"]
    lines += ["bundle=/b", f"settings={base64.b64encode(settings).decode()}"]
    facts = facts_in("\n".join(lines), "192.0.2.1")
    assert (("192.0.2.1", "10.0.0.1"), "") == (facts.addresses, facts.current)
    assert ({"/b"}, "2.36", False) == (facts.bundles, facts.glibc, facts.has_systemd)
    assert (
        HostNode(name="a", cluster_id="c1", cluster_name="meshswarm", public_key=b"k") == facts.node
    )


@pytest.mark.parametrize("settings", [b"", b"[node", b"node = 1"])
def test_settings_that_describe_no_node_are_not_taken_for_an_empty_host(settings):
    with pytest.raises(Invalid, match="does not describe a node"):
        facts_in(f"settings={base64.b64encode(settings).decode()}")


@pytest.mark.parametrize(
    ("installer", "system", "package"),
    [
        ("apt", "debian 11", "iproute2"),
        ("apt", "ubuntu 22.04", "iproute2"),
        ("dnf", "rhel 9.4", "iproute"),
    ],
)
def test_each_system_gets_its_packages_and_our_python(installer, system, package):
    facts = evolve(BARE, installer=installer, system=system, programs=BARE.programs - {"ip"})
    packages, python, release, _ = steps.install(facts, GOAL)
    assert [] == list(health.against_install(facts, GOAL))
    assert packages.changes_facts
    assert installer in packages.script
    assert packages.script.endswith(f" {package}")
    assert pinned()["python", "x86_64"] is python.feed
    assert f"{python.feed.folder}/bin/python3 -I -m venv" in release.script


@pytest.mark.parametrize(
    ("facts", "is_sent"),
    [
        (evolve(EMPTY, programs=EMPTY.programs - {"restic"}), True),
        (evolve(EMPTY, restic_version=(0, 12)), True),
        (evolve(EMPTY, restic_version=(0, 14)), False),
        (evolve(EMPTY, programs=EMPTY.programs - {"restic"}, becomes_witness=True), False),
    ],
)
def test_a_server_gets_our_restic_unless_its_own_will_do(facts, is_sent):
    feeds = [step.feed for step in steps.prepare(facts, GOAL)]
    assert [pinned()["restic", "x86_64"]] * is_sent + [steps.Feed.WHEELS] == feeds
    assert "" == health.restic_trouble(facts) or facts.is_witness


class BrokenApt:
    """A shell on a host without xfsprogs, whose mirror of packages is down."""

    name = "root@a"

    def __init__(self):
        self.done = []

    def become_root(self, passwords):
        pass

    def run(self, script, words, given=b""):
        if "apt_get install" in script:
            raise MeshswarmError(f"cannot {words}", details=["E: Failed to fetch"])
        self.done.append(words)
        return "- - - -"


def prepare_without_xfsprogs(facts, told):
    host = Host(BrokenApt(), None)
    host.facts = evolve(facts, programs=facts.programs - {"mkfs.xfs"})
    job = HostsJob(goal=GOAL, archives=SimpleNamespace(of_wheels=lambda _: b""), tell=told.append)
    host.carry_out(lambda facts: steps.prepare(facts, GOAL), job)
    return host.shell.done


def test_an_upgrade_goes_on_without_the_packages_of_the_mirror():
    told = []
    done = prepare_without_xfsprogs(member_facts("a"), told)
    assert any(words.startswith("install meshswarm") for words in done)
    assert "install the packages xfsprogs; E: Failed to fetch; until it has" in str(told)


@pytest.mark.parametrize("free_bytes", [None, 0])
def test_only_a_host_with_an_old_pool_gets_rsync(free_bytes):
    programs = EMPTY.programs - {"rsync"}
    facts = evolve(member_facts("a"), programs=programs, conversion_bytes=free_bytes)
    words = [step.words for step in steps.prepare(facts, GOAL)]
    assert (free_bytes is not None) == ("install the packages rsync" in words)


def test_a_new_host_must_get_the_packages_of_the_mirror():
    with pytest.raises(MeshswarmError, match="install the packages xfsprogs"):
        prepare_without_xfsprogs(EMPTY, [])


def test_a_machine_without_a_pinned_restic_gets_that_of_its_system():
    facts = evolve(EMPTY, machine="aarch64", programs=EMPTY.programs - {"restic"})
    packages, python, _ = steps.prepare(facts, GOAL)
    assert ("install the packages restic", "aarch64") == (packages.words, python.feed.machine)


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        (evolve(EMPTY, kernel="Darwin"), "nodes need Linux"),
        (evolve(EMPTY, machine="armv7l"), "64-bit"),
        (evolve(EMPTY, machine="aarch64", is_64_bit=False), "64-bit"),
        (evolve(EMPTY, has_systemd=False), "systemd"),
        (evolve(EMPTY, installer="", programs=EMPTY.programs - {"nft"}), "for it: nftables"),
        (evolve(EMPTY, installer="dnf", system="rocky 9.5", has_docker=False), "for it: Docker"),
        (evolve(EMPTY, is_docker_snap=True), "`snap remove docker"),
        (evolve(EMPTY, is_port_taken=True), "port 4747"),
        (evolve(EMPTY, has_data=True), "data of an earlier node"),
        (evolve(EMPTY, unit="[Service]\nUser=anna\n"), "would lose its User"),
        (member_facts("a"), "another cluster"),
    ],
)
def test_a_host_is_refused_for_what_would_fail_later(facts, reason):
    (found,) = health.against_entry(facts, DOCKER, "other", ())
    assert reason in found


def test_docker_is_installed_only_on_request_and_plain_processes_need_none():
    facts = evolve(EMPTY, has_docker=False, docker_runs=False)
    assert "--docker" in next(health.against_entry(facts, GOAL, None, ()))
    assert [] == list(health.against_entry(facts, GOAL, None, ["process"]))
    assert "docker" not in " ".join(words_of(steps.install(facts, GOAL))).lower()
    wanted = ["install the package docker.io", "start Docker"]
    assert wanted == words_of(steps.install(facts, DOCKER))[:2]


def test_a_docker_that_is_stopped_is_an_obstacle_unless_it_may_be_started():
    facts = evolve(EMPTY, docker_runs=False)
    assert "Docker does not run" in next(health.against_entry(facts, GOAL, None, ()))
    assert [] == list(health.against_entry(facts, DOCKER, None, ()))


@pytest.mark.parametrize("version", ["", "0.5.9", "0.6.0.dev0", "0.6.0", "0.6.0+patched"])
def test_a_build_may_replace_a_version_that_is_not_later(version):
    assert not health.is_newer(version, GOAL)


def test_a_plan_leaves_out_what_is_done():
    before, done = member_facts("a"), installed(member_facts("a"))
    unpacked = evolve(before, releases=done.releases)
    switched = evolve(done, running=OLD)
    plans = [steps.install(facts, GOAL) for facts in (before, unpacked, switched, done)]
    assert [4, 3, 1, 0] == list(map(len, plans))
    assert plans[0][-1] == plans[2][0]


@pytest.mark.skipif(not shutil.which("flock"), reason="hosts have flock, and this machine has not")
def test_a_release_that_fails_to_install_takes_no_space(tmp_path):
    (step,) = steps.prepare(EMPTY, GOAL)
    command = ["sh", "-euc", step.script.replace(RELEASES, str(tmp_path))]
    done = subprocess.run(command, input=b"half an archive", capture_output=True, check=False)
    assert (True, []) == (b"tar" in done.stderr, list(tmp_path.iterdir()))


def test_a_renewed_unit_keeps_the_path_of_the_settings():
    unit = GOAL.unit_on(evolve(EMPTY, config="/srv/100% n1.toml"))
    assert f'{HOME}/current/bin/meshswarm node start --config "/srv/100%% n1.toml"\n' in unit


def test_a_release_that_never_ran_does_not_replace_the_way_back():
    broken = f"{RELEASES}/broken"
    facts = evolve(member_facts("a"), current=broken, previous=OLD, running="", is_active=False)
    script = steps.switch(facts, GOAL)[0].script
    assert f"point {HOME}/previous {OLD}\n" in script


def run_below(root, step):
    """Run the step on a host whose files are below this folder."""
    script = step.script
    for path in (HOME, LINK.rpartition("/")[0], "/etc"):
        script = script.replace(path, f"{root}{path}")
    subprocess.run(["sh", "-euc", script], check=True)


@pytest.mark.parametrize("facts", [EMPTY, member_facts("a")], ids=["install", "upgrade"])
def test_needrestart_spares_only_the_node_until_the_uninstall(tmp_path, facts):
    (tmp_path / GOAL.release[1:]).mkdir(parents=True)
    run_below(tmp_path, steps.switch(facts, GOAL)[0])

    (file,) = tmp_path.glob("etc/needrestart/conf.d/*.conf")
    judge = r"""%nrconf = (override_rc => {qr(^docker) => 0}); do shift; die $@ if $@;
        $rules = $nrconf{override_rc};
        for $unit (@ARGV) {
            print "$unit\n" if grep { $unit =~ $_ && !$rules->{$_} } keys %$rules;
        }"""
    units = ["docker.service", "meshswarm.service", "meshswarm-mine.service", "ssh.service"]
    spared = subprocess.check_output(["perl", "-e", judge, file, *units], text=True)
    assert units[:2] == spared.split()

    run_below(tmp_path, removal(installed(facts), DATA, "clear")[-1])
    assert [] == list((tmp_path / "etc").iterdir())


def test_of_three_years_of_monthly_releases_only_the_last_two_stay(tmp_path):
    earlier = [f"{RELEASES}/{number}" for number in range(36)]
    facts = evolve(member_facts("a"), current=earlier[-1], running=earlier[-1])
    for release in (*earlier, new := GOAL.release):
        (tmp_path / release[1:]).mkdir(parents=True)
        python = f"{tmp_path}{BUNDLES}/python-{release[-1]}"
        Path(python).mkdir(parents=True, exist_ok=True)
        (tmp_path / release[1:] / "pyvenv.cfg").write_text(f"home = {python}/bin\n")
    (tmp_path / BUNDLES[1:] / "restic-1").mkdir()

    run_below(tmp_path, steps.switch(facts, GOAL)[0])

    left = {f"{RELEASES}/{path.name}" for path in (tmp_path / RELEASES[1:]).iterdir()}
    assert {earlier[-1], new} == left
    bundles = {folder.name for folder in (tmp_path / BUNDLES[1:]).iterdir()}
    assert {"python-5", "python-w", "restic-1"} == bundles


def test_joining_touches_no_node_that_runs_and_gives_the_token_as_input():
    member = steps.NewMember(address="10.0.0.1:4747; reboot", is_manager=False)
    assert [] == steps.enter(member_facts("a"), GOAL, member)
    joining = steps.enter(EMPTY, GOAL, member)[-2]
    assert steps.Feed.TOKEN is joining.feed
    assert " '--address=10.0.0.1:4747; reboot' " in joining.script


def test_only_a_last_node_without_services_may_be_uninstalled():
    alone = view(nodes=[node("a")])
    assert [] == list(against_uninstall("a", alone))
    for shown in (None, view(nodes=[node("a"), node("b")])):
        assert "node leave" in next(against_uninstall("a", shown))
    busy = view(nodes=[node("a")], services=[service("web")])
    assert "still has web" in next(against_uninstall("a", busy))


def test_uninstall_names_a_volume_pool_only_if_there_is_one(tmp_path):
    assert [] == [*pools_left(str(tmp_path)), *pools_left(str(tmp_path / "missing"))]
    (tmp_path / "cluster-node").mkdir()
    assert f"pool in {tmp_path} stays" in next(pools_left(str(tmp_path)))


def test_uninstall_leaves_a_data_directory_of_the_users_choice():
    scripts = [step.script for step in removal(member_facts("a"), "/srv", "clear")]
    assert not any("/srv" in script or "/var/lib" in script for script in scripts)


def test_uninstall_refuses_the_state_of_a_node_whose_settings_it_does_not_find():
    assert "may be a member" in next(against_unknown_state(evolve(EMPTY, has_data=True)))
    for facts in (EMPTY, evolve(member_facts("a"), has_data=True)):
        assert [] == list(against_unknown_state(facts))


@pytest.mark.parametrize(
    "kept",
    [
        [],
        ["agent/volume-backups/shop/one", "postgres/base/1"],
        [".env", "dump.sql", "raft.copy/log", "raft.outdated-1.tar", "raft.tar.gz"],
    ],
)
def test_uninstall_deletes_only_what_the_node_has_made(tmp_path, kept):
    data = tmp_path / "data"
    own = ["owner", "owner.new", "lock", "addresses", "node.log", "node.key", ORIGIN, NUMBER_FILE]
    own += [start.FILE, FILE, leave_request.REQUEST, leave_request.ANSWER]
    for name in (*own, "agent/process/x", "raft/log", "raft.outdated-1/log", *kept):
        (data / name).parent.mkdir(parents=True, exist_ok=True)
        (data / name).touch()
    (step,) = removal(evolve(BARE, has_data=True), DATA, "clear")
    subprocess.run(["sh", "-euc", step.script.replace(DATA, str(data))], cwd=tmp_path, check=True)
    assert kept == sorted(str(path.relative_to(data)) for path in data.rglob("*") if path.is_file())
    assert bool(kept) == data.exists()
