"""What users store cannot be read on the disks of their nodes."""

import asyncio
from pathlib import Path

import pytest

from meshswarm.cli.contexts.connection import connect
from meshswarm.store.commands import PutConfig
from tests.support.dev import eventually
from tests.support.hosts import NAMES, hosts_of_one_machine

pytestmark = pytest.mark.slow

SERVICE, CONFIG, VALUE, SECRET = "zanzibar", "motto of the house", "hunter2-hunter2", "swordfish-9"
COMPOSE = f"""
services:
  {SERVICE}:
    x-meshswarm: {{runtime: process}}
    command: ["sleep", "1000"]
    environment: {{PASSWORD: {VALUE}}}
    configs: [motto]
    secrets: [word]
    deploy: {{replicas: 3}}
configs:
  motto: {{content: "{CONFIG}"}}
secrets:
  word: {{file: ./word}}
"""


async def store_many(context: Path) -> None:
    """Store so many configs that each manager takes a snapshot."""
    async with connect(context) as client:
        for number in range(150):
            name = f"{SERVICE}-{number % 9}"
            await client.propose(PutConfig(name=name, data=f"{CONFIG} {number}".encode()))


def test_no_file_of_a_used_data_directory_shows_what_users_store(tmp_path: Path) -> None:
    (tmp_path / "word").write_text(SECRET)
    often = {"MESHSWARM_RAFT_SNAPSHOT_ENTRIES": "100"}
    with hosts_of_one_machine(tmp_path / "hosts", **often) as hosts:
        hosts.dev.deploy(COMPOSE)
        asyncio.run(store_many(hosts.dev.context))
        data = [hosts.directory / f"{name}.data" for name in NAMES]
        eventually(lambda: all(list(path.glob("raft/snapshot-*-*")) for path in data))
        for name in NAMES:
            assert hosts.stop(name) == 0
        files = [path for each in data for path in each.rglob("*") if path.is_file()]
        names = {path.name for path in files}
        assert {"log-1", "journal.mark", "state.cbor", "record.cbor", "launch.json"} <= names
        plain = [word.encode() for word in (SERVICE, CONFIG, VALUE, SECRET)]
        found = {
            (str(path.relative_to(hosts.directory)), word)
            for path in files
            for word in plain
            if word in path.read_bytes() or word in str(path).encode()
            # Logs are not encrypted, so that they outlast a power cut of a locked node.
            if (path.parent.name, word) != ("log-copies", SERVICE.encode())
        }
        assert set() == found
