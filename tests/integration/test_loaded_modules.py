"""Commands load little and ask little, because imports and round trips take most of their time."""

import json
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.dev import dev_cluster

pytestmark = pytest.mark.slow

COMPOSE = """
name: shop
services:
  web:
    x-meshswarm: {runtime: process}
    command: [sleep, "1000"]
"""

PROGRAM = """
import json, sys
from meshswarm.cli.main import main
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link

calls = []

def record(owner, name):
    method = getattr(owner, name)
    def recorded(self, *arguments, **named):
        call = [arguments[0].name, *arguments[1:3]] if arguments else [name]
        if not arguments or call not in calls[-1:]:  # on a busy machine, the client tries again
            calls.append(call)
        return method(self, *arguments, **named)
    setattr(owner, name, recorded)

record(Endpoint, "opened"), record(Link, "call"), record(Link, "stream")
if sys.argv[3] in ("logs", "exec"):  # on a busy machine, they would ask how the node is
    from meshswarm.actions import node_answer
    node_answer.TOLD_S = 600
code = main()
print(json.dumps([list(sys.modules), [" ".join(one[:2]) for one in calls]]), file=sys.stderr)
sys.exit(code)
"""

UNNEEDED = {
    *("cryptography", "docker", "httpcore2", "nacl", "packaging", "rich"),
    *("meshswarm.api", "meshswarm.cluster", "meshswarm.forecast"),
}

UNNEEDED_TO_READ = {
    *("yaml", "meshswarm.compose.load", "meshswarm.features", "meshswarm.raft"),
    *("meshswarm.store.commands", "meshswarm.store.feed", "meshswarm.store.rows"),
}


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Path, Path]]:
    """The folder of a deployed project, and the context of its cluster."""
    path = tmp_path_factory.mktemp("shop")
    (path / "compose.yml").write_text(COMPOSE)
    with dev_cluster(path, "--nodes", "1") as dev:
        used_by("up -d", path, dev.context)
        yield path, dev.context


@pytest.fixture(autouse=True)
def no_known_managers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make each command ask for the managers, as it does after a pause of a minute."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))


def used_by(line: str, folder: Path, context: Path) -> tuple[set[str], list[str]]:
    """Return the modules that the command loads, and its connections and requests."""
    command = [sys.executable, "-c", PROGRAM, "--context", str(context), *line.split()]
    done = subprocess.run(
        command, cwd=folder, input="", capture_output=True, text=True, check=False
    )
    assert 0 == done.returncode, done.stderr
    modules, calls = json.loads(done.stderr.splitlines()[-1])
    return set(modules), calls


@pytest.mark.parametrize(
    ("line", "most_modules", "further"),
    [
        ("ps", 145, []),
        ("ls", 195, []),
        ("service ls", 195, []),
        ("node ls", 190, ["CONTROL status"]),
        ("logs --tail 1 shop_web", 170, ["BULK logs"]),
        ("exec shop_web true", 155, ["BULK pipe"]),
    ],
)
def test_a_reading_command_loads_only_the_client_and_reads_once(
    folder: tuple[Path, Path], line: str, most_modules: int, further: list[str]
) -> None:
    modules, calls = used_by(line, *folder)
    hint = f"see `python -X importtime -m meshswarm {line}`"
    assert not (UNNEEDED | UNNEEDED_TO_READ) & modules, hint
    assert sum(name.startswith("meshswarm.") for name in modules) <= most_modules, hint
    assert ["opened", "DATA managers", "DATA read", *further] == calls


def test_ps_loads_no_classes_of_tables_that_it_does_not_read(folder: tuple[Path, Path]) -> None:
    modules, _ = used_by("ps", *folder)
    unread = {f"meshswarm.model.{name}" for name in ("alert", "backup", "git", "image", "registry")}
    assert set() == unread & modules


def test_an_unchanged_up_loads_no_server_and_proposes_once(folder: tuple[Path, Path]) -> None:
    modules, calls = used_by("up -d", *folder)
    for_verdict = {"nacl", "meshswarm.forecast", "meshswarm.cluster"}
    assert set() == (UNNEEDED - for_verdict) & modules
    assert (1, 1) == (calls.count("opened"), calls.count("DATA propose"))


def test_a_node_loads_no_library_that_only_rare_work_needs() -> None:
    program = (
        "import sys, meshswarm.cli.nodes.commands, meshswarm.node.lifecycle; print(*sys.modules)"
    )
    modules = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert not {"cryptography", "docker", "httpcore2", "packaging", "rich", "yaml"} & set(modules)
