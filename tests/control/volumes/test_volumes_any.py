"""Properties of clusters with volumes: slots stay with their data, and decisions settle."""

import random

from hypothesis import given
from hypothesis import strategies as st

from meshswarm.ids import Index, Version
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.placement import Placement
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import Comparison, Constraint, Service
from meshswarm.model.task import Task, TaskState
from meshswarm.model.volume import HeldVolumes, LostNode, Mount, MountKind
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import View
from tests.support.builders import node, service, task, view
from tests.support.deciding import carried_out, decided

NAMES, VOLUMES = ("a", "b", "c"), ("v", "w")
ON_N1 = Constraint(key="node.hostname", comparison=Comparison.EQUAL, value="n1")


def a_service(chance: random.Random, name: str) -> Service:
    used = chance.choice(((), ("v",), ("v",), ("w",), VOLUMES))
    return service(
        name,
        replicas=chance.randint(0, 3),
        revision=chance.choice((1, 2)),
        priority=chance.choice((0, 0, 1)),
        update=UpdatePolicy(order=chance.choice(tuple(UpdateOrder))),
        on_lost_node=chance.choice((LostNode.WAIT, LostNode.WAIT, LostNode.EMPTY)),
        mounts=tuple(
            Mount(kind=MountKind.VOLUME, source=image, target=f"/{image}") for image in used
        ),
        constraints=chance.choice(((), (), (ON_N1,))),
        reservations=Resources(nano_cpus=chance.choice((0, 0, 2_000_000_000))),
        placement=Placement(max_replicas_per_node=chance.choice((0, 0, 1))),
    )


def a_cluster(seed: int) -> View:
    """Some nodes, and services that use two volumes; drawn from one seed, which is quicker."""
    chance = random.Random(seed)
    states = (NodeState.READY, NodeState.READY, NodeState.DOWN)
    nodes = [
        node(
            f"n{number}",
            state=chance.choice(states),
            availability=chance.choice((Availability.ACTIVE, *Availability)),
        )
        for number in range(chance.randint(1, 4))
    ]
    services = [a_service(chance, name) for name in NAMES]
    tasks: list[Task] = []
    held: list[HeldVolumes] = []
    for each_service in services:
        for slot in range(1, each_service.spec.replicas + 1):
            on = chance.choice(nodes)
            state = chance.choice((None, TaskState.RUNNING, TaskState.FAILED))
            names = tuple(mount.source or "" for mount in each_service.spec.task.mounts)
            if state is not None:
                tasks.append(task(each_service, slot, on, state, ran_ms=5, revision=1))
            elif names and chance.random() < 0.5:
                left = [name for name in VOLUMES if chance.random() < 0.3]
                row = HeldVolumes(
                    service=each_service.spec.name,
                    slot=str(slot),
                    node_id=on.id,
                    names=tuple(name for name in names if name not in left),
                    elsewhere={name: chance.choice(nodes).id for name in left},
                    placed_at=Index(1),
                    version=Version(2),
                )
                held.append(row)
    return view(nodes, services, tasks, held_volumes=held)


def silence(before: View) -> dict[str, int]:
    return {node.name: 60_000 for node in before.nodes.values() if node.state is NodeState.DOWN}


@given(st.integers(0, 1 << 32).map(a_cluster))
def test_no_slot_leaves_its_data_behind_and_decisions_settle(before: View) -> None:
    silent = silence(before)
    after = before
    for _ in range(3):
        after = carried_out(after, decided(after, silent=silent))
    assert () == decided(after, silent=silent).commands
    known = dict(before.held_volumes)
    for old in before.tasks.values():
        if before.spec_of(old).task.mounts:
            mounts = before.spec_of(old).task.mounts
            known[f"{old.service_name}.{old.slot}"] = HeldVolumes(
                service=old.service_name,
                slot=str(old.slot),
                node_id=old.node_id,
                names=tuple(mount.source or "" for mount in mounts),
            )
    for new in after.tasks.values():
        held = known.get(f"{new.service_name}.{new.slot}")
        if new.id in before.tasks or held is None:
            continue
        policy = before.services[new.service_id].spec.on_lost_node
        for mount in before.services[new.service_id].spec.task.mounts:
            home = places_of(held).get(mount.source or "")
            is_lost = home is not None and before.nodes[home].state is NodeState.DOWN
            if home is not None and not (is_lost and policy is LostNode.EMPTY):
                assert new.node_id in (None, home)
