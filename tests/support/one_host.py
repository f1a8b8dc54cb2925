"""Compose files that were written for one host, on a model of three nodes."""

from attrs import evolve

from meshswarm.model.node import Availability
from meshswarm.model.service import RuntimeKind
from meshswarm.reports.why import why
from meshswarm.store.commands import PutStack, UpdateNode
from tests.compose.loading import loaded
from tests.support.builders import node
from tests.support.model_world import ModelWorld


def docker_node(name, **fields):
    row = node(name, **fields)
    return evolve(row, description=evolve(row.description, runtimes=(RuntimeKind.DOCKER,)))


def stack_of(top="", name="shop", **services):
    """The stack of a file with these services, each given as the inside of a YAML mapping."""
    lines = [f"  {key}: {{image: app, {body}}}" for key, body in services.items()]
    return loaded("\n".join([f"name: {name}", "services:", *lines, top]), name=name).spec


def on(node_name):
    return f"deploy: {{placement: {{constraints: [node.hostname == {node_name}]}}}}"


class Hosts(ModelWorld):
    def __init__(self, *nodes):
        super().__init__(*(nodes or map(docker_node, "abc")))

    def deploy(self, top="", name="shop", **services):
        assert self.propose(PutStack(spec=stack_of(top, name, **services))).error is None
        self.settle()

    def where(self, *names):
        """The names of the nodes of all live tasks, or of those of the named services."""
        live = [task for task in self.view.tasks.values() if task.is_live]
        own = (t for t in live if not names or t.service_name.partition("_")[2] in names)
        return {task.node_id and self.view.nodes[task.node_id].name for task in own}

    def row(self, name):
        return self.view.find_node(name)

    def drain(self, name):
        self.propose(UpdateNode(node_id=self.row(name).id, availability=Availability.DRAIN))
        self.settle()

    def lose(self, name, for_ms=600_000):
        self.kill(self.row(name))
        for _ in range(for_ms // 5_000):
            self.now_ms += 5_000
            self.control()
            for task in self.movable():
                self.step(task)

    def why(self, service):
        report = why(self.view, self.view.find_service(service), self.now_ms)
        return "\n".join([*report.summary, *(slot.message for slot in report.slots)])
