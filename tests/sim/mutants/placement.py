"""Mistakes that leave a service without a node, or that misreport where it can run."""

from typing import Any

import pytest
from attrs import evolve

from meshswarm.actions.volumes import transfers
from meshswarm.control import decide
from meshswarm.control.scheduling.claims import Claims
from meshswarm.control.standby import standbys
from meshswarm.features.volume_transfers.decide import MovePlan
from meshswarm.forecast import narrowing, verdicts
from meshswarm.model import host_data
from meshswarm.model.service import TaskSpec
from meshswarm.reports import why
from meshswarm.reports.problems import listing, services, volume_groups


def moves_to_a_full_node(patch: pytest.MonkeyPatch) -> None:
    """A plain move does not ask whether the tasks fit on its target."""

    def plan_move(view: Any, volume: str, source: Any, target: Any) -> MovePlan:
        return MovePlan(names=(volume,), services=(), unnamed=())

    patch.setattr(transfers, "plan_move", plan_move)


def spreads_replicas(patch: pytest.MonkeyPatch) -> None:
    """Each node gives the replicas of a service a volume of its own."""
    patch.setattr(host_data, "may_run_apart", lambda service: True)


def claims_nothing(patch: pytest.MonkeyPatch) -> None:
    """A task that has stopped, or is about to move, claims no node."""
    patch.setattr(Claims, "on", lambda claims, node_id: [])


def hides_a_full_standby(patch: pytest.MonkeyPatch) -> None:
    """No report says that the tasks of a volume group fit on no standby."""
    patch.setattr(volume_groups, "_crowding", lambda view, row: ())


def explains_without_memory(patch: pytest.MonkeyPatch) -> None:
    """`why` leaves out that a node lacks memory."""
    right = why.SlotReport

    def report(*, refusals: dict[str, tuple[str, ...]], **fields: Any) -> why.SlotReport:
        rest = {node: tuple(x for x in said if "GiB" not in x) for node, said in refusals.items()}
        return right(refusals=rest, **fields)

    patch.setattr(why, "SlotReport", report)


def never_tries_again(patch: pytest.MonkeyPatch) -> None:
    """A service with a waiting task is not visited when a node becomes free."""
    right = decide.services_to_visit

    def to_visit(view: Any, changed: Any) -> list[Any]:
        return [
            service_id for service_id in right(view, changed) if service_id not in view.unplaced
        ]

    patch.setattr(decide, "services_to_visit", to_visit)


def ignores_host_ports(patch: pytest.MonkeyPatch) -> None:
    """A task takes no port of its node."""
    patch.setattr(TaskSpec, "host_port", lambda spec, port: 0)


def prefers_new_standbys(patch: pytest.MonkeyPatch) -> None:
    """A node without a copy is a better standby than one with a copy."""
    patch.setattr(standbys, "_rank", lambda row, node, *_: row.standby(node.id) is not None)


def overlooks_waiting_tasks(patch: pytest.MonkeyPatch) -> None:
    """A service counts as well although its tasks have no node."""
    patch.setattr(services, "_is_plainly_well", lambda view, service: True)


def promises_any_copy(patch: pytest.MonkeyPatch) -> None:
    """The list has no problem of any standby."""
    patch.setattr(listing, "findings", lambda view, now_ms: ())


def misses_running_tasks(patch: pytest.MonkeyPatch) -> None:
    """No replica counts as serving."""
    right = services.replica_of
    patch.setattr(services, "_is_plainly_well", lambda view, service: False)
    patch.setattr(services, "replica_of", lambda *given: evolve(right(*given), serves=False))


def advises_the_worst_first(patch: pytest.MonkeyPatch) -> None:
    """The ways out of an outage begin with giving the data up."""
    right = services.ways_out
    patch.setattr(services, "ways_out", lambda view, outage: right(view, outage)[::-1])


def blames_a_node_that_is_up(patch: pytest.MonkeyPatch) -> None:
    """The remedy of an outage names another node than the lost one."""
    patch.setattr(services, "node_name", lambda view, node_id: view.sorted_nodes()[-1].name)


def names_a_missing_cause(patch: pytest.MonkeyPatch) -> None:
    """A cause is named without a look at whether it is listed."""
    patch.setattr(listing.Causes, "_key", lambda me, subject, code, *_: f"{code.label}/{subject}")


def finds_no_causes(patch: pytest.MonkeyPatch) -> None:
    """Each problem stands alone."""
    patch.setattr(listing.Causes, "cause_of", lambda me, problem: "")


def judges_without_other_stacks(patch: pytest.MonkeyPatch) -> None:
    """A verdict's forecast leaves out the stacks that compete for the same nodes."""
    patch.setattr(narrowing, "_entangled", lambda view: ())


def judges_only_the_first_host(patch: pytest.MonkeyPatch) -> None:
    """A verdict looks at the loss of one host, and not of each."""
    right = verdicts._hosts_of
    patch.setattr(verdicts, "_hosts_of", lambda view, services: right(view, services)[:1])


def forgets_the_lease(patch: pytest.MonkeyPatch) -> None:
    """A verdict promises that a stack is back at once."""
    patch.setattr(verdicts, "_away_ms", lambda fate, rows: 0)
    patch.setattr(verdicts, "PAUSE_MS", {})
