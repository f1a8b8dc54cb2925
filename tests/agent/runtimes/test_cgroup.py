"""Cgroups of both versions, on trees of plain files that look like the kernel's."""

from pathlib import Path

import pytest

from meshswarm.agent.runtimes.process import cgroup
from meshswarm.agent.runtimes.process.cgroup import Cgroups
from meshswarm.ids import TaskId
from meshswarm.model.resources import Resources

T1 = TaskId("t1")
LIMITS = Resources(nano_cpus=1_500_000_000, memory_bytes=1 << 20, pids=7)


def test_version_1_has_a_cgroup_per_controller(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.write_text("3:cpu,cpuacct:/unit\n2:memory:/unit\n1:pids:/\n0::/unit\n")
    for name in ("cpu/unit", "memory/unit", "pids"):
        (tmp_path / name).mkdir(parents=True)
    made = Cgroups.detect(tmp_path, own).create(T1, LIMITS)
    read = {path.name: path.read_text() for directory in made for path in directory.iterdir()}
    assert {
        "cpu.cfs_quota_us": "150000",
        "memory.limit_in_bytes": "1048576",
        "pids.max": "7",
    } == read


class Tree:
    """A cgroup tree of version 2 in files, with one cgroup that holds these processes."""

    def __init__(self, path: Path, processes: str, controllers: str = "cpu memory pids") -> None:
        self.mount, self.own, self.unit = path, path / "own", path / "unit"
        self.own.write_text("3:cpu:/v1\n0::/unit\n")
        (self.mount / "cgroup.controllers").write_text(controllers)
        self.unit.mkdir()
        (self.unit / "cgroup.type").write_text("domain")
        self.make(self.unit, processes, controllers)

    def make(self, directory: Path, processes: str = "", controllers: str = "") -> Path:
        directory.mkdir(exist_ok=True)
        (directory / "cgroup.procs").write_text(processes)
        (directory / "cgroup.controllers").write_text(controllers)
        (directory / "cgroup.subtree_control").write_text("")
        return directory

    def move(self, pid: str, directory: Path) -> None:
        """As the kernel does when a process id is written to `cgroup.procs`."""
        for procs in self.unit.rglob("cgroup.procs"):
            procs.write_text(" ".join(each for each in procs.read_text().split() if each != pid))
        procs = directory / "cgroup.procs"
        procs.write_text(f"{procs.read_text() if procs.exists() else ''} {pid}".strip())

    def detect(self) -> Cgroups:
        return Cgroups.detect(self.mount, self.own)


@pytest.fixture
def tree(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Tree:
    tree = Tree(tmp_path, "7 8 9")
    monkeypatch.setattr(cgroup, "_move", tree.move)
    return tree


def test_version_2_limits_once_all_processes_stepped_aside(tree: Tree) -> None:
    """Also a user's shell, and tasks without limits: one process left there forbids all limits."""
    (directory,) = tree.detect().create(T1, LIMITS)
    assert tree.unit / "meshswarm-t1" == directory
    assert "150000 100000" == (directory / "cpu.max").read_text()
    assert "1048576" == (directory / "memory.max").read_text()
    assert "+cpu +memory +pids" == (tree.unit / "cgroup.subtree_control").read_text()
    assert "" == (tree.unit / "cgroup.procs").read_text()
    assert "7 8 9" == (tree.unit / "agent" / "cgroup.procs").read_text()


def test_an_agent_that_is_aside_already_stays_there(tree: Tree) -> None:
    tree.detect()
    tree.own.write_text("0::/unit/agent\n")
    (directory,) = tree.detect().create(T1, LIMITS)
    assert tree.unit / "meshswarm-t1" == directory


def test_only_the_controllers_that_a_limit_needs_are_turned_on(tmp_path: Path) -> None:
    """Raspberry Pi OS has no memory controller; a limit of processor time holds all the same."""
    tree = Tree(tmp_path, "", "cpu pids io")
    cgroups = Cgroups.detect(scope=tree.unit)
    cgroups.create(T1, Resources(nano_cpus=10**9))
    control = tree.unit / "cgroup.subtree_control"
    assert "+cpu" == control.read_text()
    control.write_text("cpu io")
    cgroups.create(T1, Resources(nano_cpus=10**9, pids=3))
    assert "+pids" == control.read_text()
    with pytest.raises(OSError, match="no memory controller"):
        cgroups.create(T1, LIMITS)


def test_a_limit_that_the_host_cannot_enforce_is_an_error(tmp_path: Path) -> None:
    own = tmp_path / "own"
    own.write_text("2:memory:/\n")
    (tmp_path / "memory").mkdir()
    cgroups = Cgroups.detect(tmp_path, own)
    with pytest.raises(OSError, match="no pids controller"):
        cgroups.create(T1, Resources(pids=5))
    assert [] == cgroups.create(T1, Resources())


def test_running_out_of_memory_is_read_in_both_versions(tmp_path: Path) -> None:
    assert not cgroup.ran_out_of_memory([tmp_path])
    (tmp_path / "memory.oom_control").write_text("oom_kill_disable 0\nunder_oom 0\noom_kill 0\n")
    assert not cgroup.ran_out_of_memory([tmp_path])
    (tmp_path / "memory.events").write_text("low 0\noom 1\noom_kill 1\n")
    assert cgroup.ran_out_of_memory([tmp_path])


def test_what_was_used_is_read_in_both_versions(tmp_path: Path) -> None:
    first = tmp_path / "v1"
    first.mkdir()
    (first / "cpuacct.usage").write_text("1500000000\n")
    (first / "memory.usage_in_bytes").write_text("5000\n")
    (first / "memory.stat").write_text("cache 4000\ntotal_inactive_file 2000\n")
    (first / "pids.current").write_text("3\n")
    assert {"cpu_ns": 1_500_000_000, "memory_bytes": 3_000, "pids": 3} == cgroup.usage([first])
    second = tmp_path / "v2"
    second.mkdir()
    (second / "cpu.stat").write_text("usage_usec 2500\nuser_usec 1\n")
    (second / "memory.current").write_text("5000\n")
    (second / "memory.stat").write_text("inactive_file 6000\n")
    assert {"cpu_ns": 2_500_000, "memory_bytes": 0} == cgroup.usage([second])
    assert {} == cgroup.usage([tmp_path / "gone"])


@pytest.mark.parametrize(
    ("version", "name", "most"), [(2, "memory.swap.max", 1), (1, "memory.memsw.limit_in_bytes", 2)]
)
def test_a_process_may_swap_as_much_as_a_container(
    tree: Tree, version: int, name: str, most: int
) -> None:
    file = tree.make(tree.unit / "meshswarm-t1") / name
    file.write_text("max")
    Cgroups({"memory": tree.unit}, version).create(T1, Resources(memory_bytes=1 << 20))
    assert str(most << 20) == file.read_text()
