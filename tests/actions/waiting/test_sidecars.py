"""A command that waits says what a task lacks that shares another one's network."""

from attrs import evolve

from meshswarm.actions.waiting.slots import SlotProgress, WaitGoal, progress
from meshswarm.model.service import Dependency, Service
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.store.view import View
from tests.support.builders import node, service, task, view

N1 = node("n1")
VPN = service("vpn")
VPN_TASK = task(VPN, 1, N1)
SCALE = (
    "it waits for vpn.2, whose network it shares: vpn has 1 replica; "
    "`meshswarm service scale vpn=2` starts it"
)


def client(replicas: int) -> Service:
    waits = (Dependency(service="vpn", restarts=True),)
    return service("client", replicas=replicas, network_service="vpn", depends_on=waits)


def said_of(view: View) -> dict[str, SlotProgress]:
    return {slot.name: slot for slot in progress(view, WaitGoal(whole=frozenset({"client"})))}


def stopped(task: Task) -> Task:
    status = evolve(task.status, state=TaskState.SHUTDOWN, message="it was stopped as asked")
    return evolve(task, desired=DesiredState.SHUTDOWN, status=status)


def test_more_replicas_than_the_other_one_has_are_not_waited_for() -> None:
    first = evolve(task(client(2), 1, N1), network_task=VPN_TASK.id)
    new = said_of(view([N1], [VPN, client(2)], [VPN_TASK, first]))["client.2"]
    assert ("waiting", SCALE, True, False) == (
        new.state,
        new.why,
        new.needs_user,
        new.is_passing,
    )
    rows = [VPN_TASK, first, stopped(task(client(2), 2, N1))]
    left = said_of(view([N1], [VPN, client(2)], rows))["client.2"]
    assert f"client.2 waiting: {SCALE}" == str(left)
    assert left.needs_user


def test_a_slot_whose_owner_has_no_node_yet_goes_on_being_waited_for() -> None:
    row = stopped(task(client(1), 1, N1))
    found = said_of(view([N1], [VPN, client(1)], [row]))["client.1"]
    assert "client.1 waiting: it waits until vpn.1, whose network it shares, has a node" == str(
        found
    )
    assert not found.needs_user
