"""The jobs from the manual of release 0.3 still back the cluster up, and try a restore."""

import shlex
import time
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.support.dev import dev_cluster, eventually
from tools.bench.lab import command

pytestmark = pytest.mark.slow

JOBS = r"""
jobs:
  backup:
    image: registry.example.com/meshswarm
    command:
      - sh
      - -c
      - |
        set -e
        meshswarm --context /run/secrets/backup_context cluster backup \
          --passphrase-file /run/secrets/backup_passphrase \
          /backups/$$(date +%F-%H%M%S).backup
        ls -t /backups/*.backup | tail -n +8 | xargs -r rm --
    volumes:
      - backups:/backups
    secrets: [backup_context, backup_passphrase]
    triggers:
      schedule:
        - cron: "0 3 * * *"
  restore:
    image: registry.example.com/meshswarm
    command:
      - sh
      - -c
      - |
        set -e
        trial=$$(mktemp -d)
        trap 'rm -r "$$trial"' EXIT
        meshswarm cluster restore "$$(ls -t /backups/*.backup | head -n 1)" \
          --passphrase-file /run/secrets/backup_passphrase --no-start \
          --address 127.0.0.1:4747 --config "$$trial/node.toml" \
          --data-dir "$$trial/data" >/dev/null
    volumes:
      - backups:/backups
    secrets: [backup_passphrase]
    triggers:
      schedule:
        - cron: "0 4 * * 0"
volumes:
  backups:
secrets:
  backup_context: {external: true}
  backup_passphrase: {external: true}
"""


def jobs_of_the_page(backups: Path, state: Path) -> dict[str, Any]:
    """The page's Compose file for plain processes, which have no mounts; it keeps two files."""
    text = JOBS
    project: dict[str, Any] = yaml.safe_load(text)
    replacements = (
        ("meshswarm ", f"{shlex.join(command())} "),
        ("/run/secrets", "$$MESHSWARM_SECRETS_DIR"),
        ("/backups", str(backups)),
        ("tail -n +8", "tail -n +3"),
    )
    assert all(old in text for old, _ in replacements)
    for job in project["jobs"].values():
        for old, new in replacements:
            job["command"][2] = job["command"][2].replace(old, new)
        del job["image"], job["volumes"]
        job["x-meshswarm"] = {"runtime": "process"}
        job["environment"] = {"XDG_STATE_HOME": str(state)}
    del project["volumes"]
    return project


def await_next_second() -> None:
    second = time.time_ns() // 10**9
    eventually(lambda: time.time_ns() // 10**9 > second)


def test_the_scheduled_jobs_of_the_manual_work(tmp_path: Path) -> None:
    backups = tmp_path / "backups"
    backups.mkdir()
    with dev_cluster(tmp_path) as dev:
        access = tmp_path / "access"
        access.write_text(dev.run("client", "add", "backup", "--role=admin"))
        phrase = tmp_path / "passphrase.txt"
        phrase.write_text("correct horse\n")
        dev.run("secret", "create", "backup_context", str(access))
        dev.run("secret", "create", "backup_passphrase", str(phrase))
        dev.deploy(yaml.safe_dump(jobs_of_the_page(backups, tmp_path / "state")))
        for job in "t_backup", "t_restore":  # or the hour of the test would matter
            dev.run("job", "pause", job)
        for _ in range(3):
            dev.run("job", "run", "t_backup")
            await_next_second()  # which names the next file
        newest, _ = sorted(backups.iterdir(), reverse=True)
        verify = ("cluster", "backup", "--verify", str(newest), f"--passphrase-file={phrase}")
        assert ("2", "2") == tuple(str(dev.rows(*verify)[key]) for key in ("secrets", "jobs"))
        dev.run("job", "run", "t_restore")
        index = dev.rows(*verify)["index"]
        assert f"as of entry {index}\n" in dev.run("logs", "t_restore")
        newest.write_bytes(newest.read_bytes()[:-1])
        assert 1 == dev.try_("job", "run", "t_restore").returncode
