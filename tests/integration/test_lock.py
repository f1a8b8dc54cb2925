"""A locked cluster: restarted managers wait for a key that is on no disk, and tasks go on."""

import json
import subprocess
from pathlib import Path

import pytest

from meshswarm.formats.encryption.key_file import read_record
from meshswarm.formats.pasted_line import UNLOCK_KEY, decode
from tests.support.dev import eventually, process_service
from tests.support.hosts import NAMES, Hosts, hosts_of_one_machine
from tests.support.live_files import files_with
from tools.bench.lab import command

pytestmark = pytest.mark.slow

PATIENT = {"MESHSWARM_LIVENESS_DOWN_MS": "60000"}


def unlock(hosts: Hosts, key: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    """`meshswarm cluster unlock` with this key on its standard input."""
    return subprocess.run(
        command("--context", str(hosts.dev.context), "cluster", "unlock", *arguments),
        input=key,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )


def states(hosts: Hosts) -> dict[str, str]:
    done = hosts.dev.try_("cluster", "status", "-o", "json")
    assert done.returncode in (0, 7), done.stderr
    return {row["name"]: row["raft_state"] for row in json.loads(done.stdout)["nodes"]}


def restart(hosts: Hosts, *names: str) -> None:
    for name in names:
        assert hosts.stop(name) == 0
    for name in names:
        hosts.start(name)


def test_restarted_managers_wait_for_the_key_and_their_tasks_go_on(tmp_path: Path) -> None:
    with hosts_of_one_machine(tmp_path, **PATIENT) as hosts:
        hosts.dev.deploy(process_service(replicas=3))
        before = {task["runtime_id"] for task in hosts.dev.tasks("t_web")}
        key = hosts.dev.run("cluster", "lock")
        assert hosts.dev.try_("cluster", "lock").returncode == 6

        eventually(lambda: all(are_locked(hosts, "agent/keys")))
        restart(hosts, "a")
        eventually(lambda: states(hosts).get("a") == "Locked")
        eventually(lambda: {row["state"] for row in hosts.dev.rows("node", "ls")} == {"ready"})
        new = hosts.dev.run("cluster", "lock", "--rotate")
        refused = unlock(hosts, new)
        assert (refused.returncode, "another unlock key" in refused.stderr) == (4, True)
        assert unlock(hosts, key).returncode == 0
        assert states(hosts)["a"] in ("Follower", "Leader")

        eventually(lambda: unlock_keys(hosts) == 1)
        restart(hosts, *NAMES)
        eventually(lambda: set(states(hosts).values()) == {"Locked"})
        refused = hosts.dev.try_("service", "ls")
        assert (refused.returncode, "cluster unlock" in refused.stderr) == (7, True)
        assert unlock(hosts, new).returncode == 0
        eventually(lambda: hosts.leader() is not None)
        eventually(lambda: len(hosts.dev.tasks("t_web")) == 3)
        assert before == {task["runtime_id"] for task in hosts.dev.tasks("t_web")}

        plain = [line.strip() for line in (key, new)]
        secrets = [*map(str.encode, plain), *(decode(UNLOCK_KEY, line) for line in plain)]
        assert [] == [path for secret in secrets for path in files_with(secret, tmp_path)]

        assert unlock(hosts, "", "--permanently").returncode == 0
        eventually(lambda: not any(are_locked(hosts, "agent/keys")))
        restart(hosts, *NAMES)
        eventually(lambda: hosts.leader() is not None)


def are_locked(hosts: Hosts, file: str) -> list[bool]:
    """Whether this key file of each node needs a key that is on no disk."""
    found = (read_record(hosts.directory / f"{name}.data" / file) for name in NAMES)
    return [record is not None and record.is_locked for record in found]


def unlock_keys(hosts: Hosts) -> int:
    """The number of different keys that the managers need after a restart."""
    return len({row["unlock_key"] for row in hosts.dev.rows("cluster", "status")["nodes"]})
