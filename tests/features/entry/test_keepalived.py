"""The real keepalived in a network namespace. Put another version first in PATH to test that."""

import fcntl
import os
import re
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.host_facts import addresses_towards
from meshswarm.agent.network import programs
from meshswarm.features.entry.agent import keepalived as program
from meshswarm.features.entry.agent.keepalived import Keepalived, shell
from meshswarm.features.entry.decide.keepalived import Duty, alone, configuration
from tests.support.dev import eventually

pytestmark = [
    pytest.mark.engines,  # CI installs keepalived for the tests with this marker
    pytest.mark.skipif(
        not programs.find("keepalived") and "CI" not in os.environ, reason="needs keepalived"
    ),
]

DUTY = Duty(address="192.0.2.100", source="192.0.2.1")


@pytest.fixture
def keepalived(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Keepalived:
    monkeypatch.setattr(program, "RETRY_S", 0.5)
    return Keepalived(tmp_path)


@pytest.fixture
def safe_folder() -> Iterator[Path]:
    """A folder that only root can change, all the way up, as keepalived demands of a script's."""
    (folder := Path(f"/var/lib/meshswarm-test-{os.getpid()}")).mkdir(mode=0o755)
    yield folder
    shutil.rmtree(folder)


def on_a_host(keepalived: Keepalived, work: Callable[[], None]) -> None:
    def wired_work() -> None:
        devices = ["link add eth0 type veth peer other", "link set eth0 up", "link set other up"]
        programs.batch("ip", [*devices, "link set lo up", f"address add {DUTY.source}/24 dev eth0"])
        try:
            work()
        finally:
            keepalived.stop()

    programs.inside(None, wired_work)


def problem_of(keepalived: Keepalived, shell: str) -> str:
    text = configuration(DUTY, "c", {f"{DUTY.source}/24": "eth0"}, shell)
    try:
        keepalived.keep(f"{DUTY.address}/32", "eth0", text)
    except OSError as error:
        return str(error)
    return ""


def priority_of(keepalived: Keepalived) -> int:
    changes = re.findall(r"priority from \d+ to (\d+)", (keepalived.folder / "log").read_text())
    return int(changes[-1]) if changes else 100


def test_the_priority_follows_whether_the_node_serves(keepalived: Keepalived) -> None:
    def work() -> None:
        assert "" == problem_of(keepalived, shell())
        keepalived.vouch(serves=True)
        eventually(lambda: priority_of(keepalived) == 200)
        keepalived.vouch(serves=False)
        eventually(lambda: priority_of(keepalived) == 100)

    on_a_host(keepalived, work)


def test_it_starts_beside_a_keepalived_of_the_host_that_runs_bfd(keepalived: Keepalived) -> None:
    def work() -> None:
        os.unshare(os.CLONE_NEWNS)
        programs.run("mount", "--make-rprivate", "/")
        programs.run("mount", "-t", "tmpfs", "none", "/run")
        with Path("/run/bfd.pid").open("w") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            print(os.getpid(), file=file, flush=True)
            assert "" == problem_of(keepalived, shell())
            keepalived.vouch(serves=True)
            eventually(lambda: priority_of(keepalived) == 200)

    on_a_host(keepalived, work)


def test_a_check_that_is_turned_off_is_reported_until_its_cause_is_gone(
    keepalived: Keepalived, safe_folder: Path
) -> None:
    unsafe = Path(shutil.copy("/bin/sh", safe_folder))
    unsafe.chmod(0o777)

    def work() -> None:
        eventually(lambda: "Disabling track script serves" in problem_of(keepalived, str(unsafe)))
        unsafe.chmod(0o755)
        eventually(lambda: not problem_of(keepalived, str(unsafe)))
        keepalived.vouch(serves=True)
        eventually(lambda: priority_of(keepalived) == 200)

    on_a_host(keepalived, work)


class Holder:
    """A lone keepalived, which takes the address."""

    def __init__(self, keepalived: Keepalived, address: str) -> None:
        devices = {f"{DUTY.source}/24": "eth0", "2001:db8::1/64": "eth0"}
        self.text = configuration(evolve(DUTY, address=address), "c", devices, shell())
        self._keepalived, self._address = keepalived, alone(address)

    def shown(self, device: str) -> str:
        return programs.run("ip", "-oneline", "address", "show", device, "to", self._address)

    def keep_until(self, *devices: str, text: str = "") -> None:
        """Do the agent's work until exactly these devices have the address."""

        def has_arrived() -> bool:
            self._keepalived.keep(self._address, "eth0", text or self.text)
            return devices == tuple(filter(self.shown, ("eth0", "lo")))

        eventually(has_arrived)

    def delete_from(self, device: str) -> None:
        programs.run("ip", "address", "del", self._address, "dev", device)

    def send(self, process: str, number: int) -> None:
        os.kill(int((self._keepalived.folder / f"{process}.pid").read_text()), number)


@pytest.mark.parametrize("address", [DUTY.address, "2001:db8::100"])
def test_the_holder_serves_on_when_networkd_deletes_the_address(
    keepalived: Keepalived, address: str
) -> None:
    holder = Holder(keepalived, address)
    before_upgrade = re.sub(rf" no_track|.*{alone(address)} dev lo.*\n", "", holder.text)
    before_upgrade = before_upgrade.replace("  virtual_ipaddress_excluded {\n  }\n", "")

    def work() -> None:
        holder.keep_until("eth0", text=before_upgrade)
        holder.keep_until("eth0", "lo")
        before = holder.shown("eth0")
        holder.delete_from("eth0")
        assert (address,) == addresses_towards([f"{address}:1"])
        holder.keep_until("eth0", "lo")
        assert before == holder.shown("eth0")
        states = re.findall(r"Entering (\w+) STATE", (keepalived.folder / "log").read_text())
        assert ["BACKUP", "MASTER"] == states

        holder.send("main", signal.SIGKILL)
        eventually(lambda: not holder.shown("eth0") and not holder.shown("lo"))

    on_a_host(keepalived, work)


def test_a_repair_is_undone_if_keepalived_was_just_releasing_the_address(
    keepalived: Keepalived,
) -> None:
    holder = Holder(keepalived, DUTY.address)

    def work() -> None:
        holder.keep_until("eth0", "lo")
        holder.send("vrrp", signal.SIGSTOP)
        holder.delete_from("eth0")
        holder.keep_until("eth0", "lo")
        holder.delete_from("lo")
        holder.keep_until()
        holder.send("vrrp", signal.SIGCONT)

    on_a_host(keepalived, work)
