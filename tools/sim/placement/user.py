"""Take the steps of a story. Moves go through the command line's actions, with their checks."""

from collections.abc import Coroutine
from typing import Any, cast

from attrs import evolve, fields

from meshswarm.actions.events import ignore
from meshswarm.actions.volumes.transfers import cancel_transfer, move_volume
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume_transfer import TransferKind
from meshswarm.store.commands import Command, PutService, RemoveService, RestartService, UpdateNode
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.volumes import BeginTransfer
from meshswarm.store.view import Table, View
from tools.sim.placement.agents import Agents
from tools.sim.placement.cluster import Cluster
from tools.sim.placement.story import App, Step, Verb

MAX_LOST = 2
"""How many hosts may be off at once. More would count as a mass outage."""


class User:
    """Takes steps, and is the client of the actions that it calls."""

    def __init__(self, cluster: Cluster, agents: Agents) -> None:
        self._cluster, self._agents = cluster, agents
        self._said = ""
        self.apps: dict[str, App] = {}
        """The services that are deployed."""

    def take(self, step: Step) -> str:
        """Take the step, and return it in words; "" if it does not apply."""
        self._said = ""
        try:
            if step.verb is Verb.DEPLOY:
                self._deploy(self._sized(step))
            elif step.verb in (Verb.DRAIN, Verb.ACTIVATE, Verb.LOSE, Verb.RETURN):
                self._on_node(step.verb, self._node_of(step))
            elif step.app.name not in self.apps:
                return ""
            elif step.verb in (Verb.MOVE, Verb.CANCEL, Verb.BACK_UP):
                self._on_volume(step.verb, self.apps[step.app.name].volume, self._node_of(step))
            else:
                self._on_service(step.verb, step.app.name)
        except MeshswarmError as refusal:
            return f"{self._said} (refused: {refusal.message})"
        return self._said

    async def read(self, *_: Table) -> View:
        """Return the view, as `Client.read` does."""
        return self._cluster.view

    async def propose(self, command: Command) -> Outcome:
        """Commit a command, as `Client.propose` does."""
        return self.commit(command)

    def commit(self, command: Command) -> Outcome:
        """Commit a command, and raise its refusal."""
        if isinstance(command, BeginTransfer):  # the action draws an id that no seed determines
            command = evolve(command, id=f"t{self._cluster.view.index}")
        outcome = self._cluster.commit(command)
        if outcome.error is not None:
            raise outcome.error
        return outcome

    def _node_of(self, step: Step) -> NodeId:
        cluster, nodes = self._cluster, list(self._cluster.hosts)
        app = step.rival_of or step.app
        own = (task.node_id for task in cluster.running() if task.service_name == app.name)
        home = cluster.holder_of(app.volume) or next(own, None) or nodes[0]
        return nodes[(nodes.index(home) + step.node) % len(nodes)]

    def _sized(self, step: Step) -> App:
        """Return the step's app. A rival asks for one GiB more than the other app leaves free."""
        if step.rival_of is None:
            return step.app
        host = self._cluster.hosts[self._node_of(step)]
        return evolve(step.app, only_on=host.name, gib=host.gib - max(0, step.rival_of.gib - 1))

    def _deploy(self, app: App) -> None:
        values = ((field, getattr(app, field.name)) for field in fields(App)[1:])
        asked = (f"{field.name}={value}" for field, value in values if value != field.default)
        self._said = " ".join(("deploy", app.name, *asked))
        self.commit(PutService(spec=app.spec()))
        self.apps[app.name] = app

    def _on_service(self, verb: Verb, name: str) -> None:
        self._said, service = f"{verb.value} {name}", self._cluster.view.find_service(name)
        if verb is Verb.RESTART:
            self.commit(RestartService(service_id=service.id))
        elif verb is Verb.REMOVE:
            self.commit(RemoveService(service_id=service.id))
            del self.apps[name]
        else:
            for task in self._cluster.running():
                if task.service_name == name:
                    self._agents.end(task, Reason.EXITED)

    def _on_volume(self, verb: Verb, volume: str, node_id: NodeId) -> None:
        client, holder = cast(Client, self), self._cluster.holder_of(volume)
        if holder is None:
            return
        if verb is Verb.MOVE:
            self._said = f"move {volume} from {holder} to {node_id}"
            _complete(move_volume(client, volume, None, node_id, False, True, None, ignore))
        elif verb is Verb.CANCEL:
            self._said = f"cancel the move or backup of {volume}"
            _complete(cancel_transfer(client, volume, None, False, ignore))
        else:
            self._said, kind = f"back up {volume}, with its tasks stopped", TransferKind.BACKUP
            self.commit(
                BeginTransfer(id="", kind=kind, names=(volume,), source=holder, target=holder)
            )

    def _on_node(self, verb: Verb, node_id: NodeId) -> None:
        cluster, off = self._cluster, self._cluster.off_since
        nodes = cluster.view.sorted_nodes()
        drained = [node.id for node in nodes if node.availability is Availability.DRAIN]
        if verb is Verb.DRAIN:
            self._said = f"drain {node_id}"
            self.commit(UpdateNode(node_id=node_id, availability=Availability.DRAIN))
        elif verb is Verb.ACTIVATE and drained:
            self._said = f"activate {' and '.join(drained)}"
            for other in drained:
                self.commit(UpdateNode(node_id=other, availability=Availability.ACTIVE))
        elif verb is Verb.LOSE and node_id not in off and len(off) < MAX_LOST:
            self._said, off[node_id] = f"cut the power of {node_id}", cluster.now_ms
        elif verb is Verb.RETURN and off:
            self._said = f"switch {' and '.join(off)} on"
            for other in list(off):
                self.boot(other)

    def boot(self, node_id: NodeId) -> None:
        """Switch a host on. Its former tasks are gone."""
        del self._cluster.off_since[node_id]
        self._cluster.register(node_id)
        for task in self._cluster.view.tasks_on(node_id):
            if task.status.state is TaskState.RUNNING:
                self._agents.end(task, Reason.VANISHED)


def _complete(action: Coroutine[Any, Any, None]) -> None:
    """Run an action to its end. It needs no event loop, since the client answers at once."""
    try:
        action.send(None)
    except StopIteration:
        return
    raise AssertionError("the action waits for something that this world lacks")
