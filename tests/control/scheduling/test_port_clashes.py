"""The tasks of one service share its ingress ports. No other two uses of a port share a node."""

import pytest
from attrs import evolve

from meshswarm.control.scheduling.filters import refusal
from meshswarm.control.scheduling.loads import Load, more_of
from meshswarm.model.network import Port, Protocol
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.store.commands import PutService
from tests.support.builders import node, task_spec
from tests.support.model_world import ModelWorld
from tests.support.wired import member

PORT = Port(target=80, published=8080, is_ingress=True)
INGRESS = task_spec(runtime=RuntimeKind.DOCKER, ports=(PORT,))
HOST = evolve(INGRESS, ports=(evolve(PORT, is_ingress=False),))
UDP = evolve(INGRESS, ports=(evolve(PORT, protocol=Protocol.UDP),))
ON_80 = evolve(INGRESS, ports=(evolve(PORT, published=80),))
PROCESS = task_spec(ports=(PORT,))
ANY_PORT = evolve(PROCESS, port_variables={"PORT": 80})
N1 = node("n1")


@pytest.mark.parametrize(
    ("one", "other", "name", "taken"),
    [
        (INGRESS, INGRESS, "web", None),
        (INGRESS, INGRESS, "api", 8080),
        (INGRESS, HOST, "web", 8080),
        (INGRESS, HOST, "api", 8080),
        (INGRESS, UDP, "api", None),
        (INGRESS, ON_80, "api", None),
        (PROCESS, PROCESS, "web", 80),
        (PROCESS, ON_80, "api", 80),
        (ANY_PORT, ANY_PORT, "web", None),
        (ANY_PORT, ANY_PORT, "api", 8080),
    ],
)
def test_two_tasks_share_a_node_or_not_whichever_came_first(
    one: TaskSpec, other: TaskSpec, name: str, taken: int | None
) -> None:
    for first, second in ((one, other), (other, one)):
        found = refusal(N1, second, Load().plus(more_of(first, "web")), name)
        assert (taken and f"has port {taken}/tcp taken") == (found and str(found))


def test_replicas_start_first_on_one_node_and_free_the_port_in_the_end() -> None:
    world, first = ModelWorld(N1), UpdatePolicy(order=UpdateOrder.START_FIRST)
    for name, replicas, user in (
        ("web", 3, "a"),
        ("web", 3, "b"),
        ("web", 0, "b"),
        ("api", 2, "a"),
    ):
        spec = member(name, replicas=replicas, ports=(PORT,), update=first, user=user)
        world.propose(PutService(spec=spec))
        world.settle()
        assert replicas == len(world.healthy(world.view.find_service(name)))
