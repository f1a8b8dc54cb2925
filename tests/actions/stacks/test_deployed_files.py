"""The record of the files from which this user has deployed stacks."""

import json
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from meshswarm.actions.stacks.folder import remember


def test_deploys_at_the_same_time_are_all_remembered(tmp_path):
    record, names = tmp_path / "record.json", [f"shop{number}" for number in range(40)]

    def deploy(name):
        project = SimpleNamespace(files=[SimpleNamespace(path=name)])
        remember(record, SimpleNamespace(name=name, created_at_ms=1), project)

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(deploy, names))
    assert set(names) == set(json.loads(record.read_text()).values())
