"""Say who may ask agents for the traffic of the entry."""

from meshswarm.cluster.agents.node_method import NodeCall, NodeMethod
from meshswarm.entry.traffic import ANSWERING, COUNTS
from meshswarm.errors import Denied
from meshswarm.model.vitals import ANSWERS
from meshswarm.network.routes import held_by
from meshswarm.store.view import View


def _is_needed(view: View, call: NodeCall) -> None:
    """Let a worker ask about the services whose requests wait for a task that it stops."""
    tasks = view.tasks_on(call.peer.id)
    stopping = {x.service_id for x in tasks if not (x.is_live or x.status.state.is_terminal)}
    services = filter(None, map(view.services.get, stopping))
    held = [key for service in services for key in held_by(view, service)]
    if not (isinstance(call.body, list) and all(name in held for name in call.body)):
        raise Denied(f"those services do not wait for a task of {call.peer.name}")


METHODS = {
    COUNTS: NodeMethod(),
    ANSWERING: NodeMethod(check_worker=_is_needed),
    ANSWERS: NodeMethod(),
}
