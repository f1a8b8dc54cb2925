"""`meshswarm doctor` gathers facts from real files, sockets and processes, and never hangs."""

import json
import os
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.doctor.host_checks import check_engine
from meshswarm.actions.doctor.host_facts import (
    EngineFacts,
    EngineProblem,
    HostFacts,
    NoAnswer,
    PeerFacts,
    PortUser,
    engine_facts,
)
from meshswarm.answers import NodeStats
from meshswarm.cli.doctor import gather_host as gathering
from meshswarm.cli.doctor.disk_probe import file_system_of
from meshswarm.cli.doctor.gather_host import disk_facts, gather_host, port_user, running_pid
from meshswarm.cli.main import main
from meshswarm.errors import Denied, NotFound
from meshswarm.ids import ClusterId, NodeId
from meshswarm.mesh import keys
from meshswarm.mesh.name_resolution import LookupResult
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import KnownManager, Roster
from meshswarm.node.datadir import DataDir
from meshswarm.node.start import RosterFile, StoredRoster
from meshswarm.settings import load_settings
from tests.support.fake_cluster import FakeClient, cluster_of, managers
from tests.support.fake_engine import FakeEngine
from tests.support.other_user import open_folder, unprivileged

Capture = pytest.CaptureFixture[str]

pytestmark = pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning")


@pytest.fixture(autouse=True)
def _own_host(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """No engine, settings or context of the machine that runs the tests is looked at."""
    engine = f"unix://{tmp_path}/engine.sock"
    monkeypatch.setenv("DOCKER_HOST", engine)
    monkeypatch.setattr("meshswarm.actions.doctor.host_facts.USUAL", engine)  # without a variable
    monkeypatch.setenv("MESHSWARM_NODE_DATA_DIR", str(tmp_path / "data"))
    monkeypatch.delenv("MESHSWARM_CONTEXT", raising=False)
    monkeypatch.setattr("meshswarm.contexts.files.SYSTEM_CONTEXT", tmp_path / "client.toml")
    monkeypatch.setattr("meshswarm.cli.doctor.command.SETTINGS", tmp_path / "node.toml")
    monkeypatch.setattr(gathering, "DATA_DIR", tmp_path / "data")


@contextmanager
def listening(path: Path | None = None) -> Iterator[int]:
    """A socket that accepts connections and never answers; yields its port."""
    if path is not None:
        with socket.socket(socket.AF_UNIX) as server:
            server.bind(str(path))
            server.listen()
            yield 0
        return
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()[1]


@contextmanager
def refusing() -> Iterator[int]:
    """A port that is ours, and on which nobody listens."""
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        yield held.getsockname()[1]


def settings_of(folder: Path, *ports: int) -> Path:
    """The settings of the first of some managers on the loopback."""
    nodes = [f"n{number}=127.0.0.1:{port}" for number, port in enumerate(ports, start=1)]
    named = [text for node in nodes for text in ("--node", node)]
    assert main(["config", "init", *named, "--out", str(folder)]) == 0
    return folder / "n1.toml"


# --- the engine -----------------------------------------------------------------------------------


def test_an_engine_is_asked_for_its_version(tmp_path: Path) -> None:
    with FakeEngine(tmp_path / "engine.sock"):
        assert engine_facts("", os.environ) == EngineFacts(
            address=os.environ["DOCKER_HOST"], version="20.10.24"
        )


def test_the_engine_of_the_snap_is_an_error_with_its_way_out(tmp_path: Path) -> None:
    with FakeEngine(tmp_path / "engine.sock") as engine:
        engine.info["DockerRootDir"] = "/var/snap/docker/common/var-lib-docker"
        (finding,) = check_engine(HostFacts(engine=engine_facts("", os.environ)))
    assert ("error", True) == (finding.level.value, "`snap remove docker" in finding.hint)


def test_a_missing_stopped_or_closed_engine_is_told_apart(tmp_path: Path) -> None:
    path = tmp_path / "engine.sock"
    assert engine_facts("", os.environ).problem is EngineProblem.NO_SOCKET
    with listening(path):
        pass
    assert engine_facts("", os.environ).problem is EngineProblem.NOBODY_LISTENS
    other = engine_facts(f"unix://{tmp_path}/none.sock", os.environ)
    assert (other.address, other.problem) == (
        f"unix://{tmp_path}/none.sock",
        EngineProblem.NO_SOCKET,
    )


# --- the host -------------------------------------------------------------------------------------


def test_a_running_node_is_known_by_its_lock(tmp_path: Path) -> None:
    locks = Path("/proc/locks")
    assert running_pid(tmp_path, locks) is None
    with DataDir.claim(tmp_path, ClusterId("c"), NodeId("n")):
        assert running_pid(tmp_path, locks) == os.getpid()
    assert running_pid(tmp_path, locks) is None


def test_a_node_is_judged_by_the_managers_that_it_knows_now(tmp_path: Path) -> None:
    settings = load_settings(settings_of(tmp_path, 1, 2), os.environ)
    key = keys.generate().public
    known = KnownManager(name="n7", public_key=key, address="127.0.0.1:3")
    roster = Roster(role=NodeRole.WORKER, managers=(known,))
    directory = settings.node.data_dir
    directory.mkdir()
    RosterFile(directory).save(StoredRoster(roster=roster))
    facts = gather_host(tmp_path / "n1.toml", os.environ)
    assert ["n7 (127.0.0.1:3)"] == list(facts.peers)
    assert facts.node is not None
    assert not facts.node.is_manager

    RosterFile(directory).save(StoredRoster(roster=evolve(roster, is_removed=True)))
    problem = gather_host(tmp_path / "n1.toml", os.environ).settings_problem
    assert problem is not None
    assert "this node was removed from the cluster" in problem.message


def test_who_listens_on_a_port_is_read_from_the_kernel() -> None:
    net = Path("/proc/net")
    with listening() as port:
        assert port_user(port, None, net) is PortUser.OTHER
        assert port_user(port, 77, net) is PortUser.NODE
    assert port_user(port, None, net) is PortUser.NOBODY


def test_a_disk_is_measured_without_leaving_a_file(tmp_path: Path) -> None:
    facts = disk_facts(tmp_path, 3)
    assert (facts.exists, facts.problem, len(facts.sync_ms)) == (True, "", 3)
    assert facts.free_bytes > 0
    assert [] == list(tmp_path.iterdir())
    missing = disk_facts(tmp_path / "a" / "b", 3)
    assert (missing.exists, missing.sync_ms, missing.problem) == (False, (), "")
    assert missing.free_bytes > 0


def test_the_nearest_mount_decides_the_file_system(tmp_path: Path) -> None:
    mounts = tmp_path / "mountinfo"
    mounts.write_text(
        "1 0 8:1 / / rw - ext4 /dev/a rw\n"
        "2 1 0:2 / /run rw shared:5 - tmpfs tmpfs rw\n"
        "3 1 0:3 / /runs rw - xfs /dev/b rw\n"
    )
    found = [file_system_of(Path(place), mounts) for place in ("/srv", "/run/x", "/runs", "/run")]
    assert found == ["ext4", "tmpfs", "xfs", "tmpfs"]


def test_the_other_managers_are_connected_to(tmp_path: Path) -> None:
    with refusing() as own, listening() as open_port, refusing() as closed_port:
        settings = settings_of(tmp_path, own, open_port, closed_port)
        facts = gather_host(settings, os.environ)
    found = [peer for peer in facts.peers.values() if isinstance(peer, PeerFacts)]
    assert [(peer.name, peer.is_own, peer.connect_problem) for peer in found] == [
        ("n1", True, ""),
        ("n2", False, ""),
        ("n3", False, "nobody listens there"),
    ]
    assert facts.key is not None
    assert (facts.key.problem, facts.key.is_of_node, facts.own_address) == (None, True, None)


def test_a_key_that_others_can_read_and_missing_settings_are_found(tmp_path: Path) -> None:
    with refusing() as own:
        settings = settings_of(tmp_path, own)
    (tmp_path / "n1.key").chmod(0o644)
    key = gather_host(settings, os.environ).key
    assert key is not None
    assert isinstance(key.problem, Denied)
    assert isinstance(gather_host(tmp_path / "none.toml", os.environ).settings_problem, NotFound)


def test_nothing_waits_for_a_silent_name_server_or_a_frozen_engine(tmp_path: Path) -> None:
    answered = threading.Event()

    def silent(_: str) -> LookupResult:
        answered.wait()
        return LookupResult(error="the test is over")

    with FakeEngine(tmp_path / "engine.sock") as engine:
        engine.hang_all()
        with refusing() as own, refusing() as other:
            settings = settings_of(tmp_path / "conf", own, other)
        facts = gather_host(settings, os.environ, look_up=silent, limit_s=0.1)
        assert (facts.engine, set(facts.peers.values())) == (NoAnswer(0.1), {NoAnswer(0.1)})
        answered.set()
        engine.release()


def test_a_bug_in_a_question_is_not_taken_for_silence() -> None:
    from meshswarm.actions.doctor.host_facts import Question

    def broken() -> int:
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        Question(broken, 10.0).answer()


# --- the command ----------------------------------------------------------------------------------


def test_a_host_with_nothing_learns_what_a_node_lacks(capsys: Capture) -> None:
    assert main(["doctor"]) == 1
    out, said = capsys.readouterr()
    assert said == ""
    assert out.startswith("error: ")
    assert "container engine" in out
    assert "warning: this host has no node\n hint: `meshswarm help hosts` sets one up" in out
    assert "disk" in out.partition("\nok: ")[2]  # the port may be taken on the host of the test


def test_a_client_learns_about_the_cluster_alone(capsys: Capture) -> None:
    client = FakeClient(cluster_of("n1", "n2", "n3"))
    client.answers = list(managers("n1", "n2", "n3", leader="n1"))
    (node, *_) = client.view.sorted_nodes()
    client.measured[node.id] = NodeStats(
        at_ns=1, cpus=1, busy_ns=1, memory_bytes=2, memory_used_bytes=1, clock_ms=1, free_bytes=1
    )
    capsys.readouterr()
    code = main(["--context", "some.toml", "doctor", "-o", "json"], client.connect)
    found = json.loads(capsys.readouterr().out)
    checks = {each["check"] for each in found}
    assert {"quorum", "clock", "versions", "nodes"} <= checks
    assert checks.isdisjoint({"settings", "port", "cgroups"})
    assert [set(each) for each in found] == [
        {"check", "code", "cause", "level", "what", "where", "hint"}
    ] * len(found)
    assert code == int(any(each["level"] == "error" for each in found))


def test_a_manager_that_has_just_left_is_not_missed(capsys: Capture) -> None:
    from meshswarm.actions.user_folders import state_home

    known = state_home() / "managers" / "cluster"
    known.parent.mkdir(parents=True)
    known.touch()  # the managers that a command learned a moment ago, from before the change
    client = FakeClient(cluster_of("n1"))
    client.answers = list(managers("n1", leader="n1"))
    main(["--context", "some.toml", "doctor"], client.connect)
    assert known.stat().st_mtime_ns == 0, "the managers are asked for again"


def test_a_chosen_context_that_is_gone_is_a_finding(capsys: Capture) -> None:
    from meshswarm.contexts.files import choose

    choose("prod")
    assert main(["doctor"]) == 1
    assert "error: the context prod is chosen, but it is gone\n" in capsys.readouterr().out


def test_a_user_who_may_not_read_the_settings_is_told_to_use_sudo(
    monkeypatch: pytest.MonkeyPatch, capsys: Capture
) -> None:
    with open_folder() as folder, refusing() as port:
        settings = settings_of(folder / "etc", port)
        monkeypatch.setattr("meshswarm.cli.doctor.command.SETTINGS", settings)
        monkeypatch.setenv("XDG_CONFIG_HOME", str(folder))
        monkeypatch.setenv("XDG_STATE_HOME", str(folder))
        main(["doctor"])  # imports what it needs
        (folder / "etc").chmod(0)
        capsys.readouterr()
        with unprivileged():
            assert main(["doctor"]) == 0
    assert capsys.readouterr().out == (
        "warning: the node of this host is not checked: not allowed to read this file\n"
        f"   at: {settings}\n hint: sudo meshswarm doctor\n"
    )


def test_warnings_alone_are_no_failure(tmp_path: Path, capsys: Capture) -> None:
    with FakeEngine(tmp_path / "engine.sock"), refusing() as port:
        settings = settings_of(tmp_path / "conf", port)
        capsys.readouterr()
        assert main(["doctor", "--config", str(settings), "--all"]) == 0
    out = capsys.readouterr().out
    assert f"warning: n1 does not run\n hint: meshswarm node start --config {settings}\n" in out
    assert "ok: Docker 20.10.24 answers\n   at: unix://" in out


def test_the_program_ends_although_a_question_hangs(tmp_path: Path) -> None:
    import subprocess

    with FakeEngine(tmp_path / "engine.sock") as engine:
        engine.hang_all()
        program = (
            "import os; from meshswarm.actions.doctor.host_facts import Question;"
            "from meshswarm.actions.doctor.host_facts import engine_facts;"
            "print(Question(lambda: engine_facts('', os.environ), 0.2).answer())"
        )
        done = subprocess.run(
            [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
        )
        assert done.stdout == "NoAnswer(after_s=0.2)\n"
        engine.release()


def test_a_client_key_that_others_can_read_is_a_finding(tmp_path: Path, capsys: Capture) -> None:
    with refusing() as port:
        settings_of(tmp_path, port)
        (tmp_path / "client.key").chmod(0o640)
        capsys.readouterr()
        assert main(["--context", str(tmp_path / "client.toml"), "doctor"]) == 1
    assert capsys.readouterr().out == (
        "error: the key file can be read by others; its secret may be known\n"
        f"   at: {tmp_path}/client.key\n hint: chmod 600 {tmp_path}/client.key\n"
    )
