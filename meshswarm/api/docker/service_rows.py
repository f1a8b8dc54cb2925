"""Show a service as Docker's `Service`. Pure."""

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.ingress import Ingress
from meshswarm.api.docker.replies import head, time_text
from meshswarm.api.docker.specs.changes import history_of, shown_spec, wording_for
from meshswarm.api.docker.specs.names import network_id
from meshswarm.api.docker.specs.wording import reworded
from meshswarm.api.docker.specs.writing import docker_spec, labels_of, port_config
from meshswarm.api.docker.task_rows import is_stranded, state_of
from meshswarm.formats.plain_text import plain_line
from meshswarm.model.addresses import PREFIX
from meshswarm.model.network import EndpointMode
from meshswarm.model.rollout import RolloutPhase
from meshswarm.model.service import Mode, Service
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.store.view import View

UPDATE_STATES = {
    RolloutPhase.UPDATING: ("updating", "update in progress"),
    RolloutPhase.PAUSED: ("paused", "update paused"),
    RolloutPhase.COMPLETED: ("completed", "update completed"),
    RolloutPhase.ROLLING_BACK: ("rollback_started", "rollback in progress"),
    RolloutPhase.ROLLBACK_PAUSED: ("rollback_paused", "rollback paused"),
    RolloutPhase.ROLLED_BACK: ("rollback_completed", "rollback completed"),
}
"""Docker's name for each phase, and the message if the rollout has none."""


def service_row(view: View, service: Service, ingress: Ingress | None = None) -> Json:
    """Return the service without `ServiceStatus`. The rows of a list share one `ingress`."""
    spec = shown_spec(view, service)
    row = head(service.id, service.version, service.created_at_ms, service.updated_at_ms)
    row |= {"Spec": spec, "Endpoint": _endpoint(view, service, spec, ingress or Ingress(view))}
    if (history := history_of(view, service)) and history.previous:
        previous = docker_spec(view, history.previous)
        row["PreviousSpec"] = reworded(previous, history.previous_wording)
    if status := _update_status(view, service):
        row["UpdateStatus"] = status
    if (run := view.runs.get(service.id)) is not None:
        began = time_text(run.started_at_ms)
        row["JobStatus"] = {"JobIteration": {"Index": service.revision}, "LastExecution": began}
    return row


def shown_labels(view: View, service: Service) -> dict[str, str]:
    """Return `Spec.Labels` at a lower cost than that of the whole spec."""
    labels: dict[str, str] = reworded(
        {"Labels": labels_of(service.spec)}, wording_for(view, service)
    )["Labels"]
    return labels


def service_status(view: View, service: Service) -> Json:
    """Return the numbers that `docker service ls` shows."""
    spec = service.spec
    tasks = [view.tasks[task_id] for task_id in view.tasks_by_service.get(service.id, ())]
    reachable = [task for task in tasks if not is_stranded(view, task)]
    desired = spec.replicas
    if spec.mode.is_global:
        wanted = (task for task in reachable if task.desired <= DesiredState.RUNNING)
        desired = len({task.node_id for task in wanted if task.is_live or not spec.mode.is_job})
    elif spec.mode is Mode.REPLICATED_JOB:
        desired = spec.max_concurrent or spec.replicas
    current = (task for task in tasks if spec.mode.is_job and task.revision == service.revision)
    return {
        "RunningTasks": sum(state_of(task) == "running" for task in reachable),
        "DesiredTasks": desired,
        "CompletedTasks": sum(task.status.state is TaskState.COMPLETE for task in current),
    }


def _endpoint(view: View, service: Service, spec: Json, ingress: Ingress) -> Json:
    task = service.spec.task
    endpoint: Json = {"Spec": spec.get("EndpointSpec", {})}
    if task.ports:
        posted = endpoint["Spec"].get("Ports", ())
        names = {
            f"{network['TargetPort']}/{network['Protocol']}": {"Name": network["Name"]}
            for network in posted
            if "Name" in network
        }
        endpoint["Ports"] = [names.get(port.inside, {}) | port_config(port) for port in task.ports]
    rows = (view.networks.get(use.name) for use in task.networks)
    addresses = [
        {"NetworkID": network_id(row.name), "Addr": f"{address}/{PREFIX}"}
        for row in rows
        if row is not None and (address := row.services.get(service.id))
    ]
    entrance = ingress.has(service.spec, task) and ingress.virtual_address(service.spec)
    if entrance and ingress.network:
        addresses.insert(0, {"NetworkID": network_id(ingress.network.name), "Addr": entrance})
    if addresses and service.spec.endpoint_mode is EndpointMode.VIP:
        endpoint["VirtualIPs"] = addresses
    return endpoint


def _update_status(view: View, service: Service) -> Json | None:
    """Return the rollout, unless it ended before the service's last change.

    Docker's command line stops waiting for a change as soon as it sees `completed`.
    """
    rollout = view.rollouts.get(service.id)
    if rollout is None or not (rollout.is_under_way or rollout.since_ms >= service.updated_at_ms):
        return None
    state, usual = UPDATE_STATES[rollout.phase]
    ended = {} if rollout.is_under_way else {"CompletedAt": time_text(rollout.since_ms)}
    began = time_text(rollout.started_at_ms)
    message = plain_line(rollout.message) or usual
    return {"State": state, "StartedAt": began, **ended, "Message": message}
