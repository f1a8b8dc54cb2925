"""Warnings about volumes that begin without a service's data."""

import json
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.checks.effect import data_left_behind
from meshswarm.cli.main import main
from meshswarm.model.member import MemberRole
from meshswarm.model.service import Comparison, Constraint, Mode, RuntimeKind, ServiceSpec
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.store.commands import Command, PutService, RemoveService, RollBackService
from meshswarm.store.topics.members import ImportMembers, NewMember
from meshswarm.store.view import View, build_view
from tests.support.fake_cluster import FakeClient, cluster_of, running, service, then


def database(replicas: int = 1, name: str | None = "shop_data", **fields: object) -> ServiceSpec:
    spec = service("shop_db", replicas)
    mount = Mount(kind=MountKind.VOLUME, source=name, target="/data", **fields)  # type: ignore[arg-type]
    return evolve(spec, task=evolve(spec.task, mounts=(mount,)))


def with_data(*names: str) -> View:
    """A cluster with a database that has used these volumes on n1."""
    view = then(cluster_of("n1", "n2"), PutService(spec=database()))
    n1 = view.find_node("n1").id
    return build_view(
        view,
        nodes=tuple(view.nodes.values()),
        services=tuple(view.services.values()),
        revisions=tuple(row for rows in view.revisions.values() for row in rows.values()),
        held_volumes=(HeldVolumes(service="shop_db", slot="1", node_id=n1, names=names),),
    )


def volume_warnings(view: View, specs: list[ServiceSpec]) -> list[str]:
    return [text for spec in specs for text in data_left_behind(view, spec)]


def hostname(name: str) -> Constraint:
    return Constraint(key="node.hostname", comparison=Comparison.EQUAL, value=name)


def warnings(text: str) -> list[str]:
    return [line for line in text.splitlines() if line.startswith("warning")]


# --- a new volume in place of one with data -------------------------------------------------------


def test_a_new_volume_in_place_of_one_with_data_is_told() -> None:
    found = volume_warnings(with_data("shop_data"), [database(name="shop_daten")])
    assert [
        "shop_db gets the new volume shop_daten at /data, without the data in shop_data, which "
        "stays on n1"
    ] == found
    [unnamed] = volume_warnings(with_data("shop_data"), [database(name=None)])
    assert unnamed.startswith("shop_db gets a new unnamed volume at /data, without the data in")


def test_a_warning_names_only_some_of_many_nodes() -> None:
    apart = evolve(database(8), labels={"meshswarm.together": "false"})
    view = then(cluster_of(*(f"n{n}" for n in range(1, 9))), PutService(spec=apart))
    for _ in range(5):
        view = running(view)
    new = evolve(database(8, "new"), mode=Mode.GLOBAL)
    [warning] = volume_warnings(view, [new])
    assert warning.endswith("which stays on n1, n2, n3, n4, n5 and 3 more")


def test_volumes_with_data_or_without_a_predecessor_are_not_told() -> None:
    view = with_data("shop_data", "former")
    assert [] == volume_warnings(view, [database()])
    assert [] == volume_warnings(view, [database(name="former")]), "the cluster knows its node"
    assert [] == volume_warnings(view, [database(name="made_by_hand", external=True)])
    assert [] == volume_warnings(view, [database(name="on_the_network", driver="rexray")])
    assert [] == volume_warnings(with_data("other"), [database(name="shop_daten")])
    assert [] == volume_warnings(cluster_of("n1"), [database()])


def test_a_volume_for_each_replica_is_compared_by_its_name_at_the_engine() -> None:
    each = database(2, "shop_data-{{.Task.Slot}}")
    assert [] == volume_warnings(with_data("shop_data", "shop_data-1"), [each])
    [warning] = volume_warnings(with_data("shop_data"), [each])
    assert "gets the new volume shop_data-{{.Task.Slot}} at /data, without" in warning
    view = then(with_data("shop_data-1"), PutService(spec=each))
    [warning] = volume_warnings(view, [database()])
    assert warning.endswith("the data in shop_data-{{.Task.Slot}}, which stays on n1")


# --- the commands ---------------------------------------------------------------------------------


@pytest.mark.parametrize("command", [["plan"], ["deploy", "-d"], ["deploy", "--dry-run"]])
def test_plan_and_deploy_warn(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, command: list[str]
) -> None:
    file = tmp_path / "compose.yml"
    file.write_text(
        "services: {db: {image: postgres, volumes: ['daten:/data']}}\nvolumes: {daten: }"
    )
    client = FakeClient(with_data("shop_data"))
    assert main([*command, "-f", str(file), "-p", "shop", "--replace"], client.connect) == 0
    assert [
        "warning: shop_db gets the new volume shop_daten at /data, without the data in shop_data, "
        "which stays on n1",
    ] == warnings(capsys.readouterr().err)


def test_a_database_returns_to_its_data_after_a_renamed_volume_and_after_a_rollback(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """Other services make its first node the fullest one, so that a new volume is elsewhere."""
    client = FakeClient(then(cluster_of("n1", "n2", "n3"), PutService(spec=database())))

    def settled(*commands: Command) -> str:
        view = then(client.view, *commands)
        for _ in range(60):
            view = running(view)
        client.view = view
        [task] = (
            task for task in view.tasks.values() if task.service_name == "shop_db" and task.is_live
        )
        return view.nodes[task.node_id].name if task.node_id else ""

    home = settled()
    crowd = service("crowd", 5)
    crowd = evolve(crowd, task=evolve(crowd.task, constraints=(hostname(home),)))
    settled(PutService(spec=crowd))
    renamed = settled(PutService(spec=database(name="shop_daten")))
    assert renamed != home
    assert main(["volume", "ls"], client.connect) == 0
    assert "shop_db" in capsys.readouterr().out.split()
    assert main(["volume", "ls", "-o", "json"], client.connect) == 0
    rows = json.loads(capsys.readouterr().out)
    assert [(["shop_daten"], renamed), (["shop_data"], home)] == [
        (row["volumes"], row["node"]) for row in rows
    ]
    assert settled(PutService(spec=database())) == home
    assert settled(PutService(spec=database(name="shop_daten"))) == renamed
    service_id = client.view.find_service("shop_db").id
    assert settled(RollBackService(service_id=service_id)) == home
    settled(RemoveService(service_id=service_id), PutService(spec=database(name="third")))
    assert settled(PutService(spec=database())) == home


def deployed_database(file: Path) -> FakeClient:
    """Return a cluster whose database has run with the volume shop_data on n1."""
    file.write_text(
        "name: shop\nservices: {db: {image: db, volumes: ['data:/data']}}\nvolumes: {data: {}}"
    )
    view = cluster_of("n1")
    n1 = view.find_node("n1")
    n1 = evolve(n1, description=evolve(n1.description, runtimes=(RuntimeKind.DOCKER,)))
    client = FakeClient(evolve(view, nodes=view.nodes.set(n1.id, n1)))
    client.on_change = running
    assert main(["deploy", str(file)], client.connect) == 0
    return client


@pytest.mark.parametrize("command", ["deploy", "plan"])
def test_a_volume_with_data_does_not_turn_into_one_on_the_network(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], command: str
) -> None:
    file = tmp_path / "compose.yml"
    client = deployed_database(file)
    file.write_text(file.read_text().replace("data: {}", "data: {driver_opts: {type: nfs}}"))
    assert main([command, str(file)], client.connect) == 6
    assert "the volume shop_data has data on n1" in capsys.readouterr().err
    assert client.view.find_service("shop_db").revision == 1
    assert main(["volume", "forget", "shop_data", "--node=n1", "--force"], client.connect) == 0
    assert main(["deploy", "-d", str(file)], client.connect) == 0


def test_a_removal_says_at_once_that_a_volume_keeps_the_node(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    client = deployed_database(tmp_path / "compose.yml")
    n1 = client.view.find_node("n1")
    worker = NewMember(id=n1.id, name="n1", role=MemberRole.WORKER, public_key=b"1" * 40)
    client.view = then(client.view, ImportMembers(members=(worker,)))
    assert main(["node", "rm", "--force", "--no-wait", "n1"], client.connect) == 0
    assert "n1 stays as long as shop_db.1 has its volumes there" in capsys.readouterr().err
