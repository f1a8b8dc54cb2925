"""What a deploy says where the services of a stack cannot find each other by name."""

import pytest
from attrs import evolve

from meshswarm.actions.checks.after import warn_of_names
from meshswarm.actions.checks.network_warnings import far_apart, port_warnings
from meshswarm.cli.main import main
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.service import Dependency
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.store.commands import PutStack
from tests.support.fake_cluster import FakeClient, cluster_of, running, service, then, with_task

ANYWHERE = Placement()
LOCAL = "does not span hosts, since no node is in the overlay; `meshswarm node ls` says why"


def view_of(
    *nodes: str, network: str | None = "shop_default", placement: Placement = ANYWHERE
) -> list[str]:
    """What is said if shop_web and shop_db run on these nodes."""
    uses = () if network is None else (NetworkUse(name=network),)
    specs = [service(name, 1) for name in ("shop_web", "shop_db")]
    specs = [evolve(spec, task=evolve(spec.task, networks=uses)) for spec in specs]
    specs[0] = evolve(specs[0], task=evolve(specs[0].task, placement=placement))
    specs[0] = evolve(specs[0], depends_on=(Dependency(service="shop_db"),))
    view = then(cluster_of("n1", "n2"), PutStack(spec=StackSpec(name="shop", services=(*specs,))))
    for name, node in zip(("shop_web", "shop_db"), nodes, strict=True):
        view = with_task(view, name, 1, node, TaskState.RUNNING)
    return list(far_apart(view, "shop"))


def test_services_of_one_network_on_several_nodes_are_told() -> None:
    assert view_of("n1", "n2") == [
        f"shop_web on n1 cannot reach db on n2: the network shop_default {LOCAL}. "
        "Or run them together; under web: x-meshswarm: {placement: {affinity: [db]}}"
    ]


def test_many_services_on_several_nodes_are_one_warning(capsys: pytest.CaptureFixture[str]) -> None:
    """Two databases do not call each other, so nothing is said of them."""
    waits = tuple(Dependency(service=f"shop_{name}") for name in ("db", "redis"))
    uses = (NetworkUse(name="shop_default"),)
    specs = [service(f"shop_{name}", 1) for name in ("db", "redis", "web", "worker")]
    specs = [evolve(spec, task=evolve(spec.task, networks=uses)) for spec in specs]
    specs[2:] = [evolve(spec, depends_on=waits) for spec in specs[2:]]
    view = then(cluster_of("n1", "n2"), PutStack(spec=StackSpec(name="shop", services=(*specs,))))
    for spec, node in zip(specs, ("n1", "n2", "n1", "n2"), strict=True):
        view = with_task(view, spec.name, 1, node, TaskState.RUNNING)
    warn_of_names(view, "shop", tell=say_notice)
    assert capsys.readouterr().err == (
        "warning: in shop, worker cannot reach db, web cannot reach redis, web cannot reach "
        f"worker: the network shop_default {LOCAL}. Or run all on one node: "
        "x-meshswarm: {placement: {affinity: [db]}} under all but db\n"
    )


def test_a_line_that_the_file_has_already_is_not_advised() -> None:
    beside = Placement(affinities=(Affinity(service="shop_db"),))
    assert view_of("n1", "n2", placement=beside) == [
        f"shop_web on n1 cannot reach db on n2: the network shop_default {LOCAL}. "
        "`meshswarm why shop_web` says why it does not run beside db"
    ]


@pytest.mark.parametrize(
    ("state", "node", "where"),
    [
        (TaskState.RUNNING, "n2", "shop_web on n2"),
        (TaskState.REJECTED, "n2", "shop_web"),
        (TaskState.RUNNING, "n1", None),
    ],
)
def test_the_stack_that_makes_an_external_network_is_named(
    state: TaskState, node: str, where: str | None
) -> None:
    use = NetworkUse(name="proxy")
    view = cluster_of("n1", "n2")
    for stack, name, network in (
        ("edge", "edge_traefik", use),
        ("shop", "shop_web", evolve(use, external=True)),
    ):
        spec = service(name, 1)
        spec = evolve(spec, task=evolve(spec.task, networks=(network,)))
        view = then(view, PutStack(spec=StackSpec(name=stack, services=(spec,))))
    view = with_task(view, "edge_traefik", 1, "n1", TaskState.RUNNING)
    view = with_task(view, "shop_web", 1, node, state)
    said = (
        f"{where} cannot reach edge_traefik on n1: the network proxy {LOCAL}. "
        "Or run them together; under web: x-meshswarm: {placement: {affinity: [edge_traefik]}}"
    )
    assert ([said] if where else []) == far_apart(view, "shop")
    assert [] == far_apart(view, "edge")


def test_where_it_does_not_matter_nothing_is_said(capsys: pytest.CaptureFixture[str]) -> None:
    assert [] == view_of("n1", "n1")
    assert [] == view_of("n1", "n2", network=None)
    assert main(["stack", "ls"], FakeClient(cluster_of("n1")).connect) == 0
    assert "warning" not in capsys.readouterr().err


@pytest.mark.parametrize("published", [8080, None])
def test_scaling_that_takes_a_name_away_is_told(
    capsys: pytest.CaptureFixture[str], published: int | None
) -> None:
    """The front end runs on both nodes, and so did the back end."""
    network = (NetworkUse(name="shop_default"),)
    ports = () if published is None else (Port(target=80, published=published),)
    web, api = service("shop_web", 2), service("shop_api", 2)
    web = evolve(web, task=evolve(web.task, networks=network, ports=ports))
    api = evolve(api, task=evolve(api.task, networks=network))
    view = then(cluster_of("n1", "n2"), PutStack(spec=StackSpec(name="shop", services=(web, api))))
    client = FakeClient(evolve(view, clock_ms=1_700_000_000_000))
    client.on_change = running
    for replicas in (2, 1):
        assert main(["service", "scale", f"shop_api={replicas}"], client.connect) == 0
    [warning] = [line for line in capsys.readouterr().err.splitlines() if "warning" in line]
    assert "shop_web on n" in warning
    assert "cannot reach api on n" in warning


def test_ports_in_internal_networks_get_a_warning() -> None:
    db, back = service("db", 1), NetworkUse(name="back", internal=True)
    task = evolve(db.task, networks=(back,), ports=(Port(target=80, published=80),))
    said = port_warnings(cluster_of("n1"), [evolve(db, task=task)])
    assert ["db publishes no port, since all its networks are `internal`: add another one"] == said
