"""Define all commands, which are the only way to change the cluster: one frozen class for each.

Each field of the state has one writer. Users propose the commands from `PutStack` to `UseNewest`,
managers `PutSecretsKey`, agents `RegisterNode`, `ReportTasks` and `AnnounceRestart`. Controllers
propose batches of the others.

`command_text` describes each command for `cluster log`. `command_registry` says how to add a
command.
"""

from collections.abc import Mapping, Sequence
from itertools import groupby
from typing import Any

from attrs import Factory, field, frozen

from meshswarm.formats import codec
from meshswarm.formats.making import maker
from meshswarm.ids import NodeId, ServiceId, TaskId, Version
from meshswarm.model.file import FileKind
from meshswarm.model.node import Availability, NodeDescription, NodeRole, NodeState
from meshswarm.model.resources import DeviceGrant
from meshswarm.model.rollout import RolloutPhase, RolloutReason
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.task import DesiredState, Reason, TaskStatus
from meshswarm.store.command_lists import Makers, register_sequence, write_commands
from meshswarm.store.topics.all_topics import TopicCommand
from meshswarm.store.topics.jobs import (
    CancelRun,
    DecideFire,
    ForgetRun,
    PauseJob,
    PlanFire,
    RemoveJob,
    ResumeJob,
    RunJob,
    SetRun,
)

# --- users ------------------------------------------------------------------------------------


@frozen(kw_only=True)
class PutStack:
    """Create, update and remove services so that the stack has exactly these."""

    spec: StackSpec
    note: RevisionNote | None = None
    """With a note, the stack gets a revision."""
    builds_on: int | None = None
    """If given, the number that the stack's latest revision must have; 0 for none."""
    file_versions: Mapping[str, Version] = Factory(dict)
    """The versions that configs and secrets must have, by `KIND/NAME`. So a deploy never runs with
    the contents that another one has stored at the same time."""
    git_attempt: int = 0
    """If a git source deploys the stack, the attempt that must still be due. It needs a note."""
    recreated: tuple[str, ...] = ()
    """The services that get new tasks even if they are unchanged."""


@frozen(kw_only=True)
class RemoveStack:
    """Remove the stack and all its services."""

    name: str
    keeps_revisions: bool = False
    """Whether its revisions stay, for a rollback or a later stack of this name."""


@frozen(kw_only=True)
class PutService:
    """Create or update the service. `version`, if given, must be the service's present version."""

    spec: ServiceSpec
    version: Version | None = None
    rolls_back: bool = False
    """Whether the rollout that this begins is undone if it fails, instead of pausing."""


@frozen(kw_only=True)
class ScaleService:
    """Set the number of replicas, or of a job's completions. Refused for global services."""

    service_id: ServiceId
    replicas: int


@frozen(kw_only=True)
class RemoveService:
    """Remove the service. Its tasks are stopped, then forgotten."""

    service_id: ServiceId
    keeps_stack: bool = False
    """Whether its stack stays, with its files and revisions, even if nothing else is in it."""


@frozen(kw_only=True)
class PauseRollout:
    """Replace no further slots of the service. Refused if no rollout is under way."""

    service_id: ServiceId
    after_failure: bool = False
    """Whether a pause for failures becomes the user's, so that it does not end by itself."""


@frozen(kw_only=True)
class ResumeRollout:
    """Continue a rollout to its end, or for one `step` of `parallelism` slots."""

    service_id: ServiceId
    step: bool = False


@frozen(kw_only=True)
class RollBackService:
    """Make an earlier revision current again. If `revision` is None, return to the one before the
    last rollout."""

    service_id: ServiceId
    revision: int | None = None
    is_stable: bool = False
    """Whether an update that fails returns to this revision, even before the rollback has ended."""
    stack_revision: int = 0
    """The stack revision that had these tasks. With it, the stack gets a revision too, and the
    service need not have kept a `revision` of its own."""
    with_names: bool = False
    """Whether the names of built images go back too (`handlers.images.with_names`)."""


@frozen(kw_only=True)
class RestartService:
    """Replace every task of the service by an identical one, as an update would."""

    service_id: ServiceId


@frozen(kw_only=True)
class RetryService:
    """End the restart delays of the service's failed tasks, because the cause may be gone."""

    service_id: ServiceId


@frozen(kw_only=True)
class SetGrace:
    """Give the service's present tasks `grace_s` seconds to stop."""

    service_id: ServiceId
    grace_s: float


@frozen(kw_only=True)
class UpdateNode:
    """Change the settings that users make for a node. None leaves a setting as it is."""

    node_id: NodeId
    availability: Availability | None = None
    drain_s: float = 0.0
    """With availability "drain": the time in seconds after which the remaining tasks are stopped in
    any case. 0 means no limit."""
    labels: Mapping[str, str] | None = None


@frozen(kw_only=True)
class MoveTasks:
    """Mark tasks to be replaced on other nodes, or remove the mark if `leaves` is False. Tasks that
    are not live or have no node are ignored."""

    task_ids: tuple[TaskId, ...]
    leaves: bool = True


@frozen(kw_only=True, weakref_slot=False)
class PutConfig:
    """Create the config or replace its content. Services that use it keep the content that they
    have.

    `version`, if given, must be the config's present version; 0 means that the config must not
    exist.
    """

    name: str
    data: bytes
    labels: Mapping[str, str] = Factory(dict)
    version: Version | None = None


def _plain_configs(values: Mapping[str, Sequence[Any]]) -> list[PutConfig] | None:
    if values.keys() != {"name", "data"}:
        return None
    rows, labels = zip(values["name"], values["data"], strict=True), dict[str, str]()
    return [_config(name, data, labels, None) for name, data in rows]


_config = maker(PutConfig)
_MAKERS: Makers = {PutConfig: _plain_configs}


@frozen(kw_only=True)
class RemoveConfig:
    """Remove the config. Refused while a service uses it."""

    name: str


@frozen(kw_only=True)
class PutSecret:
    """Create the secret or replace its content, as `PutConfig` does for configs.

    A manager has encrypted the content before the command is proposed.
    """

    name: str
    sealed: bytes = field(repr=False)
    digest: bytes
    key_id: str
    labels: Mapping[str, str] = Factory(dict)
    version: Version | None = None


@frozen(kw_only=True)
class RemoveSecret:
    """Remove the secret. Refused while a service uses it."""

    name: str


@frozen(kw_only=True)
class UseNewest:
    """Give every service that uses this config or secret its newest content."""

    kind: FileKind
    name: str


@frozen(kw_only=True)
class PutSecretsKey:
    """Store the key for secrets, encrypted for each manager, or add copies for further managers.

    Refused if the cluster has another key already. Existing copies never change.
    """

    key_id: str
    sealed_for: Mapping[NodeId, bytes] = field(repr=False)


# --- agents -----------------------------------------------------------------------------------


@frozen(kw_only=True)
class RegisterNode:
    """Create or refresh a node's row with what its agent reports about the node."""

    node_id: NodeId
    name: str
    role: NodeRole
    address: str
    incarnation: int
    labels: Mapping[str, str]
    """From the node's settings. Only a new row takes them; afterwards users change the labels."""
    description: NodeDescription


@frozen(kw_only=True)
class TaskReport:
    """The status of one task, as its agent sees it."""

    task_id: TaskId
    status: TaskStatus


@frozen(kw_only=True)
class ReportTasks:
    """Record the observed states of a node's tasks. A task's state never goes back to an earlier
    one."""

    node_id: NodeId
    reports: tuple[TaskReport, ...]


# --- controllers ------------------------------------------------------------------------------


@frozen(kw_only=True)
class SetNodeState:
    """Record whether the leader considers a node ready, suspect or down."""

    node_id: NodeId
    state: NodeState
    message: str
    is_held: bool = False
    """Whether the mass-outage guard protects the node from being declared down, or protected it
    until this command."""
    trusted_at_ms: int | None = None
    """The time from which the node may get new tasks. None leaves it as it is."""


@frozen(kw_only=True)
class CreateTask:
    """Create a task in a slot, usually with its node.

    Refused if the service is gone or has another version, or if the id exists.
    """

    task_id: TaskId
    service_id: ServiceId
    service_version: Version
    slot: int
    revision: int
    node_id: NodeId | None
    desired: DesiredState
    attempt: int = 0
    not_before_ms: int = 0
    reason: Reason = Reason.NONE
    message: str = ""
    devices: tuple[DeviceGrant, ...] = ()
    network_task: TaskId | None = None
    """The task whose network, processes or memory the new task shares."""
    hostname: str = ""


@frozen(kw_only=True)
class AssignTask:
    """Bind a pending task to a node for good. Refused if the task already has a node."""

    task_id: TaskId
    node_id: NodeId
    devices: tuple[DeviceGrant, ...] = ()


@frozen(kw_only=True)
class ExplainTask:
    """Record why a task is still pending. Refused if the task has a node."""

    task_id: TaskId
    reason: Reason
    message: str


@frozen(kw_only=True)
class SetDesired:
    """Move the desired state of a task forward. It never goes back."""

    task_id: TaskId
    desired: DesiredState
    reason: Reason = Reason.NONE
    """The reason for the stop, if the service's state does not show it."""


@frozen(kw_only=True)
class LoseTask:
    """Give up a task whose node is down, since nobody can say whether it still runs."""

    task_id: TaskId
    message: str


@frozen(kw_only=True)
class ForgetTask:
    """Delete the row of a task that has ended, because of the history limit or a removed
    service."""

    task_id: TaskId


@frozen(kw_only=True)
class SetRollout:
    """Record how far a rollout has come. Refused if the rollout has another edition now."""

    service_id: ServiceId
    edition: int
    phase: RolloutPhase
    reason: RolloutReason
    message: str
    well: int
    progressed_at_ms: int
    not_before_ms: int
    failed: tuple[str, ...]
    slots_left: int | None


@frozen(kw_only=True)
class RevertService:
    """Return to the stable revision because too many tasks failed, as the service's policy
    demands."""

    service_id: ServiceId
    edition: int
    reason: RolloutReason
    message: str
    with_names: bool = False


Simple = (
    PutStack
    | RemoveStack
    | PutService
    | ScaleService
    | RemoveService
    | UpdateNode
    | MoveTasks
    | PutConfig
    | RemoveConfig
    | PutSecret
    | RemoveSecret
    | UseNewest
    | PutSecretsKey
    | RegisterNode
    | ReportTasks
    | SetNodeState
    | CreateTask
    | AssignTask
    | ExplainTask
    | SetDesired
    | LoseTask
    | ForgetTask
    | PauseRollout
    | ResumeRollout
    | RollBackService
    | RestartService
    | RetryService
    | SetGrace
    | SetRollout
    | RevertService
    | SetRun
    | RunJob
    | PauseJob
    | ResumeJob
    | PlanFire
    | DecideFire
    | ForgetRun
    | CancelRun
    | RemoveJob
    | TopicCommand
)
codec.register_union(Simple)


register_sequence(Simple, _MAKERS)


@frozen(kw_only=True)
class Batch:
    """Commands that one pass of the control loop has decided, applied in order as one log entry.

    Each command is carried out or refused separately. `cause` says what started the pass.
    """

    commands: Sequence[Simple]
    cause: str = ""


@frozen(kw_only=True)
class Group:
    """Commands of one proposer that travel, commit and are applied together.

    A client collects commands while it waits to send. They become one request and one log entry.
    Each is carried out or refused separately, and has its own outcome (`Outcome.parts`).
    """

    commands: Sequence[Simple | Batch]


codec.register_union(Simple | Batch)
register_sequence(Simple | Batch, _MAKERS)
Command = Simple | Batch | Group
codec.register_union(Command)


def encode_command(command: Command) -> bytes:
    """Return the command as bytes for a log entry. Equal commands may give different bytes."""
    return codec.dumps_in_order(codec.unstructure(command, Command))


def group_of(commands: Sequence[bytes | PutConfig]) -> bytes:
    """Return the bytes of a `Group` of these commands. They must be encoded already, except for
    configs.

    Neighbouring configs are written together, which makes them faster to read (`write_commands`).
    """
    encoded: list[bytes] = []
    for kind, some in groupby(commands, type):
        parts: Any = list(some)
        encoded += parts if kind is bytes else map(codec.dumps_in_order, write_commands(parts))
    return b"".join((_GROUP_HEAD, codec.array_head(len(encoded)), *encoded))


_GROUP_HEAD = b"\xa2" + codec.dumps(codec.TAG) + codec.dumps("Group") + codec.dumps("commands")
"""The beginning of a CBOR map with two keys, up to the value of the second one."""


def decode_command(data: bytes) -> Command:
    """Return the command in these bytes. Raises `Undecodable`, also for unknown kinds of
    commands."""
    return codec.decode(data, Command)  # type: ignore[arg-type]  # a union is no `type`
