"""Let traffic wait while a volume group changes its primary.

The log cannot say that a host is lost before the switch, since a silent node's tasks may still
serve. So each node decides that for itself, and adds it to the routes on which it acts.
"""

from collections.abc import Collection, Mapping, Sequence

from attrs import evolve

from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.entry import ENTRY
from meshswarm.network.endpoints import Standing, TaskEndpoint, chosen
from meshswarm.network.outlook import Outlook
from meshswarm.network.routes import Route, Routes
from meshswarm.store.view import Key, Table

WAIT_S = 110.0
"""How long traffic waits for a switch, which may need a person, and then for the new tasks."""

FORMER_S = 200.0
"""How long the entry may still try the address of a task that has gone."""


def unheard_in(routes: Routes) -> frozenset[NodeId]:
    """Return the nodes that the managers do not hear, if any service has a standby."""
    if not any(route.has_standby for route in routes.services.values()):
        return frozenset()
    silent = (task.node_id for task in routes.tasks.values() if task.standing is Standing.SILENT)
    return frozenset(silent).union(node.id for node in routes.nodes.values() if node.is_down)


def waiters_in(routes: Routes) -> frozenset[ServiceId]:
    """Return the routed services whose requests would wait for some takeover."""
    return frozenset(key for route in routes.services.values() for key in route.waiters)


class TakeoverHolds:
    """One node's memory of takeovers. Times are seconds of a monotonic clock."""

    def __init__(self) -> None:
        self._away_s: dict[tuple[ServiceId, bool], float] = {}
        """Since when each service is away, by its `is_taken_over`."""
        self._struck_s: dict[ServiceId, float] = {}
        """The same time for these services and their waiters, until each has a ready task."""
        self._addresses: dict[str, tuple[ServiceId, float]] = {}
        """The service of each address in the entry's network, and when a task last had it."""

    def added_to(self, outlook: Outlook, now_s: float) -> Outlook:
        """Return the outlook with the holds that are due now."""
        routes, lost = outlook.routes, outlook.silent & unheard_in(outlook.routes)
        waiters = waiters_in(routes)
        tasks: dict[ServiceId, list[TaskEndpoint]] = {
            key: [] for key, route in routes.services.items() if route.has_standby or key in waiters
        }
        for task in routes.tasks.values() if tasks else ():
            if task.service_id in tasks and task.standing is not Standing.LOST:
                tasks[task.service_id].append(task)
        left = {key: [x for x in own if x.node_id not in lost] for key, own in tasks.items()}
        away = [
            (key, route.is_taken_over)
            for key in tasks
            if (route := routes.services[key]).has_standby
            if route.is_taken_over or (chosen(tasks[key]) and not chosen(left[key]))
        ]
        self._away_s = {key: self._away_s.get(key, now_s) for key in away}
        awaited = self._awaited(routes, left, now_s)
        changes: list[tuple[Key, Route | None]] = []
        for key in awaited:
            route = routes.services[key]
            holds = {*route.holds, *route.waiters, *({key} & waiters)}
            changes.append(((Table.SERVICES, key), evolve(route, holds=tuple(sorted(holds)))))
        for key in {key for key, _ in away} - awaited:  # a refusal is quicker than a timeout
            changes += [
                ((Table.TASKS, task.task_id), evolve(task, standing=Standing.UNHEALTHY))
                for task in tasks[key]
                if task.node_id in lost
            ]
        return evolve(
            outlook,
            routes=routes.changed(routes.index, changes) if changes else routes,
            moving=frozenset(key for key in awaited if not chosen(left[key])),
            former=self._former(routes, waiters, now_s),
        )

    def _awaited(
        self, routes: Routes, left: Mapping[ServiceId, Sequence[TaskEndpoint]], now_s: float
    ) -> set[ServiceId]:
        """Return the services that are away, and those that have not been ready since then.

        An app without volumes may have been on the lost host too, or have ended with its database.
        """
        away = {key: at_s for (key, _), at_s in self._away_s.items() if now_s < at_s + WAIT_S}
        for key, at_s in sorted(away.items(), key=lambda item: item[1]):
            self._struck_s |= dict.fromkeys((key, *routes.services[key].waiters), at_s)
        ready = (Standing.SERVING, Standing.SILENT)
        self._struck_s = {
            key: at_s
            for key, at_s in self._struck_s.items()
            if key in left and now_s < at_s + WAIT_S
            if not any(task.standing in ready for task in left[key])
        }
        return {*away, *self._struck_s}

    def _former(
        self, routes: Routes, waiters: Collection[ServiceId], now_s: float
    ) -> dict[str, ServiceId]:
        """Return `Outlook.former`."""
        known, taken = self._addresses, set[str]()
        for task in routes.tasks.values() if waiters or known else ():
            if address := task.addresses.get(ENTRY):
                known[address] = task.service_id, now_s
                taken |= set() if task.standing is Standing.LOST else {address}
        self._addresses = {
            address: (key, at_s)
            for address, (key, at_s) in known.items()
            if key in waiters and now_s < at_s + FORMER_S
        }
        return {at: key for at, (key, _) in sorted(self._addresses.items()) if at not in taken}
