"""Show tasks and services as Docker's `Task` and `Service`. Pure."""

import re
from json.encoder import encode_basestring_ascii as quoted

from attrs import frozen

from meshswarm.api.docker.bodies import Json, encoded, head, time_text
from meshswarm.api.docker.specs.changes import history_of, shown_spec, wording_for
from meshswarm.api.docker.specs.shape import network_id
from meshswarm.api.docker.specs.writing import (
    docker_spec,
    labels_of,
    port_config,
    reworded,
    task_template,
)
from meshswarm.api.docker.swarm_networks import Ingress, SwarmNetwork, attached_network, network_of
from meshswarm.formats.wording import plain_line
from meshswarm.ids import ServiceId
from meshswarm.model.network import PREFIX, EndpointMode
from meshswarm.model.node import NodeState
from meshswarm.model.rollout import RolloutPhase
from meshswarm.model.service import Mode, Service
from meshswarm.model.task import DesiredState, Health, Reason, Task, TaskState
from meshswarm.network.endpoints import Standing, standing_of
from meshswarm.store.view import View

# --- tasks ----------------------------------------------------------------------------------------
# A list may have tens of thousands of tasks, so they are written as text, and the parts that the
# tasks of a revision share are encoded once.

STATES = {state: state.label for state in TaskState} | {TaskState.LOST: "orphaned"}

DESIRED_STATES = (*STATES.values(), "allocated", "remove")
"""The values that the filter `desired-state` accepts."""

_DESIRED = {state: state.label for state in DesiredState} | {DesiredState.FETCHED: "ready"}
_ERRORS = frozenset({TaskState.FAILED, TaskState.REJECTED, TaskState.LOST})
_WELL = (Health.NONE, Health.HEALTHY)
_REACHED = (Standing.SERVING, Standing.SILENT)
_PUBLISHED = re.compile(r".*:([0-9]+)->([0-9]+)/([a-z]+)")


def state_of(task: Task) -> str:
    """Return Docker's state. Proxies send requests to `running` tasks, so these must be ready."""
    status = task.status
    if status.state is TaskState.RUNNING and status.health not in _WELL:
        return "starting"
    return STATES[status.state]


def is_stranded(view: View, task: Task) -> bool:
    """Return whether the task's node is down. Global tasks stay assigned to such a node."""
    node = view.nodes.get(task.node_id) if task.node_id else None
    return node is not None and node.state is NodeState.DOWN


def desired_of(view: View, task: Task, *, is_job: bool) -> str:
    """Return Docker's desired state. Proxies leave out tasks with another one than `running`."""
    if task.desired is DesiredState.RUNNING and is_job:
        return "complete"
    if task.desired <= DesiredState.RUNNING and (
        task.status.state >= TaskState.COMPLETE or is_stranded(view, task)
    ):
        return "shutdown"
    return _DESIRED[task.desired]


@frozen
class _Shared:
    """The fields that the tasks of one revision have in common."""

    text: str
    mode: Mode | None
    networks: tuple[tuple[str, str], ...]
    """Each network's name and JSON."""
    ingress: str
    """The JSON of the ingress network; empty if the tasks are not in it."""
    host_ports: frozenset[str]


class TaskWriter:
    """Writes the tasks of one view."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._shared: dict[tuple[ServiceId, int], _Shared] = {}
        self._networks: dict[str, str] = {}
        self._ingress = Ingress(view)

    def text(self, task: Task) -> str:
        """Return the task as JSON."""
        shared = self._shared.get((task.service_id, task.revision)) or self._share(task)
        is_job = shared.mode is not None and shared.mode.is_job
        # Swarm counts the slots of a job from 0, and its command line waits for slot 0.
        slot = task.slot - 1 if shared.mode is Mode.REPLICATED_JOB else task.slot
        since = time_text(task.status.since_ms or task.created_at_ms)
        rest = f',"Slot":{slot}' if slot else ""
        if task.node_id is not None:
            rest += f',"NodeID":{quoted(task.node_id)}'
        if shared.networks or shared.ingress:
            rest += f',"NetworksAttachments":[{self._attachments(task, shared)}]'
        if task.devices:
            rest += f',"GenericResources":{_devices(task)}'
        return (
            f'{{"ID":{quoted(task.id)},"Version":{{"Index":{task.version}}},'
            f'"CreatedAt":"{time_text(task.created_at_ms)}","UpdatedAt":"{since}",{shared.text},'
            f'"Status":{{"Timestamp":"{since}",{_status(task, shared)}}},'
            f'"DesiredState":"{desired_of(self._view, task, is_job=is_job)}"{rest}}}'
        )

    def _share(self, task: Task) -> _Shared:
        view = self._view
        spec, service = view.spec_of(task).task, view.services.get(task.service_id)
        posted, wording = view.posted_services.get(task.service_id), ""
        if posted is not None and service is not None:
            is_current = task.revision == service.revision
            wording = posted.wording if is_current else posted.previous_wording
        template = reworded({"TaskTemplate": task_template(view, spec)}, wording)["TaskTemplate"]
        fields = {"Labels": {}, "Spec": template, "ServiceID": task.service_id}
        if service is not None and service.spec.mode.is_job:
            fields["JobIteration"] = {"Index": task.revision}
        ingress = (
            self._ingress.network if service and self._ingress.has(service.spec, spec) else None
        )
        shared = self._shared[task.service_id, task.revision] = _Shared(
            encoded(fields)[1:-1],
            service.spec.mode if service else None,
            tuple((use.name, self._network(network_of(view, use))) for use in spec.networks),
            self._network(ingress) if ingress else "",
            frozenset(port.inside for port in spec.ports if not port.is_ingress),
        )
        return shared

    def _network(self, network: SwarmNetwork) -> str:
        if network.name not in self._networks:
            self._networks[network.name] = encoded(attached_network(self._view, network))
        return self._networks[network.name]

    def _attachments(self, task: Task, shared: _Shared) -> str:
        held = task.held_addresses
        found = [
            _attachment(network, f"{held[name]}/{PREFIX}" if name in held else "")
            for name, network in shared.networks
        ]
        if shared.ingress:
            # A node prefers its own tasks, but only while they get traffic.
            node = self._view.nodes.get(task.node_id) if task.node_id else None
            is_reached = node is not None and standing_of(task, node) in _REACHED
            address = self._ingress.address(node) if node and is_reached else ""
            found.insert(0, _attachment(shared.ingress, address))
        return ",".join(found)


def _status(task: Task, shared: _Shared) -> str:
    status, state, message = task.status, state_of(task), plain_line(task.status.message)
    text = f'"State":"{state}","Message":{quoted(message or state)}'
    if status.state in _ERRORS or status.reason is Reason.NO_SUITABLE_NODE:
        text += f',"Err":{quoted(message)}'
    if status.runtime_id:
        container = f'"ContainerID":{quoted(status.runtime_id)},"PID":0'
        text += f',"ContainerStatus":{{{container},"ExitCode":{status.exit_code or 0}}}'
    return f'{text},"PortStatus":{_ports(task, shared) if shared.host_ports else "{}"}'


def _ports(task: Task, shared: _Shared) -> str:
    """Return the ports on the task's own node. One on IPv4 and IPv6 is listed once."""
    found = dict.fromkeys(m.groups() for m in map(_PUBLISHED.fullmatch, task.status.published) if m)
    ports = [
        {
            "Protocol": protocol,
            "TargetPort": int(target),
            "PublishedPort": int(published),
            "PublishMode": "host",
        }
        for published, target, protocol in found
        if f"{target}/{protocol}" in shared.host_ports
    ]
    return encoded({"Ports": ports}) if ports else "{}"


def _attachment(network: str, address: str) -> str:
    addresses = f',"Addresses":["{address}"]' if address else ""
    return f'{{"Network":{network}{addresses}}}'


def _devices(task: Task) -> str:
    found: list[object] = []
    for grant in task.devices:
        found += (
            {"NamedResourceSpec": {"Kind": grant.kind, "Value": device_id}}
            for device_id in grant.ids
        )
        if not grant.ids:
            found.append({"DiscreteResourceSpec": {"Kind": grant.kind, "Value": grant.count}})
    return encoded(found)


# --- services -------------------------------------------------------------------------------------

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
