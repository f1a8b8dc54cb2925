"""A changed network that a rollout could never finish is refused before a task stops."""

from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.checks.network_specs import refuse_stuck
from meshswarm.cli.main import main
from meshswarm.errors import Conflict
from meshswarm.model.network import NetworkUse
from meshswarm.model.service import Dependency
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.store.commands import PutStack
from meshswarm.store.view import View
from tests.support.fake_cluster import FakeClient, cluster_of, service, then, with_task

OLD = NetworkUse(name="shop_n", ipam={"config": [{"subnet": "10.9.0.0/24"}]})
INTERNAL = evolve(OLD, internal=True)


def shop(use: NetworkUse, *, waits: bool = True) -> StackSpec:
    """Services a and b in one network; b waits for a."""
    specs = [service(name, 1) for name in ("shop_a", "shop_b")]
    specs = [evolve(spec, task=evolve(spec.task, networks=(use,))) for spec in specs]
    if waits:
        specs[1] = evolve(specs[1], depends_on=(Dependency(service="shop_a"),))
    return StackSpec(name="shop", services=tuple(specs))


def running_on(*nodes: str, waits: bool = True) -> View:
    view = then(cluster_of("n1", "n2"), PutStack(spec=shop(OLD, waits=waits)))
    for name, node in zip(("shop_a", "shop_b"), nodes, strict=True):
        view = with_task(view, name, 1, node, TaskState.RUNNING)
    return view


def test_a_network_that_cannot_be_beside_its_old_version_is_refused() -> None:
    with pytest.raises(Conflict) as refused:
        refuse_stuck(running_on("n1", "n1"), shop(INTERNAL))
    error = refused.value
    assert error.message == (
        "the network shop_n cannot change while its services run: `internal` differs"
    )
    assert "meshswarm service scale shop_a=0 shop_b=0" in (error.hint or "")


@pytest.mark.parametrize(
    ("view", "spec"),
    [
        (running_on("n1", "n1"), shop(OLD)),
        (running_on("n1", "n2"), shop(INTERNAL)),
        (running_on("n1", "n1", waits=False), shop(INTERNAL, waits=False)),
        (running_on("n1", "n1"), shop(evolve(OLD, ipam={"config": [{"subnet": "10.8.0.0/24"}]}))),
        (running_on("n1", "n1"), shop(evolve(INTERNAL, ipam={}))),
    ],
    ids=["unchanged", "other nodes", "all stop at once", "another subnet", "any subnet"],
)
def test_what_ends_well_is_not_refused(view: View, spec: StackSpec) -> None:
    refuse_stuck(view, spec)


FILE = """
services:
  a: {image: x, networks: [n]}
  b: {image: x, networks: [n], depends_on: [a]}
networks: {n: {internal: true, ipam: {config: [{subnet: 10.9.0.0/24}]}}}
"""


@pytest.mark.parametrize("verb", [["plan"], ["deploy"], ["deploy", "--dry-run"]])
def test_every_command_refuses_it_and_changes_nothing(
    verb: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "compose.yml").write_text(FILE)
    client = FakeClient(before := running_on("n1", "n1"))
    file = ["-f", str(tmp_path / "compose.yml"), "-p", "shop"]
    assert main([*verb, *file], client.connect) == Conflict.exit_code
    assert "the network shop_n cannot change while its services run" in capsys.readouterr().err
    assert client.view == before
