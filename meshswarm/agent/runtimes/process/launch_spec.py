"""Translate a task's spec for a plain process. What a process cannot do is refused, not ignored."""

import contextlib
import errno
import grp
import json
import os
import pwd
import signal
import socket
from collections.abc import Iterator, Mapping
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.devices import variables_of
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.formats.linux_calls import memfd_create
from meshswarm.model.file import FileKind
from meshswarm.model.network import Port, Protocol
from meshswarm.model.oom_scores import TASK, score_of
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment


@frozen(kw_only=True)
class User:
    """The user and groups to run as."""

    uid: int
    gid: int
    groups: tuple[int, ...]


@frozen(kw_only=True)
class Launch:
    """The values with which a forked process becomes the task's command."""

    argv: tuple[str, ...]
    environment: dict[str, str]
    working_dir: str
    user: User | None
    cgroups: tuple[Path, ...] = ()
    """The cgroups to join, as directories."""
    oom_score: int = TASK

    @property
    def cgroup_files(self) -> list[str]:
        """The files with which a process joins the cgroups."""
        return [str(directory / "cgroup.procs") for directory in self.cgroups]

    @contextlib.contextmanager
    def in_memory(self) -> Iterator[int]:
        """Open a file from which `fork_server` reads the command to execute. Yields its descriptor.

        The file is only in memory, because the environment may contain secrets. Raises OSError.
        """
        descriptor = memfd_create("launch")
        try:
            with open(descriptor, "wb", closefd=False) as file:
                file.write(json.dumps(self.as_json()).encode())
            os.lseek(descriptor, 0, os.SEEK_SET)
            yield descriptor
        finally:
            os.close(descriptor)

    def as_json(self) -> dict[str, object]:
        """Return plain values in the form that `launch_steps` reads."""
        user = self.user and [self.user.uid, self.user.gid, list(self.user.groups)]
        return {
            "argv": list(self.argv),
            "environment": self.environment,
            "working_dir": self.working_dir,
            "user": user,
            "cgroups": self.cgroup_files,
            "oom_score": self.oom_score,
        }


def check(spec: TaskSpec) -> None:
    """Raise `RuntimeFailure` for a spec that a plain process cannot fulfil."""
    if not (spec.entrypoint or ()) + (spec.command or ()):
        raise RuntimeFailure(Reason.COMMAND_NOT_FOUND, "it has no command to run as a process")
    if spec.mounts:
        target = spec.mounts[0].target
        raise RuntimeFailure(
            Reason.MOUNT_FAILED, f"a plain process has no mounts of its own (here: {target})"
        )
    for use in spec.files:
        if "/" in use.target or use.target in ("", ".", ".."):
            raise RuntimeFailure(
                Reason.MOUNT_FAILED,
                f"a plain process needs a plain file name as target, not {use.target}",
            )
    for port in spec.ports:
        if port.published not in (0, port.target) and not port.is_ingress:
            raise RuntimeFailure(
                Reason.CREATE_FAILED,
                f"a plain process listens by itself: port {port.target} cannot be published "
                f"as {port.published}, except with `mode: ingress`",
            )
    stop_signal(spec)
    user_of(spec)


def launch(
    assignment: Assignment,
    *,
    node_name: str,
    files: Path,
    cgroups: tuple[Path, ...] = (),
    free_ports: Mapping[int, int] | None = None,
) -> Launch:
    """Return the command of a task, with its environment, user and directory. The spec's
    environment replaces variables that we add, except for its `port_variables`.

    `files` is the directory of the task's configs and secrets. `free_ports` are by target port.
    """
    task, spec = assignment.task, assignment.spec
    kinds = [kind for kind in FileKind if any(use.kind is kind for use in spec.files)]
    environment = {
        "PATH": os.environ.get("PATH", os.defpath),
        "MESHSWARM_TASK_ID": task.id,
        "MESHSWARM_SLOT": str(task.slot),
        "MESHSWARM_SERVICE": task.service_name,
        "MESHSWARM_NODE": node_name,
        **variables_of(task.devices),
        **{f"MESHSWARM_{k.value.upper()}S_DIR": str(files / f"{k.value}s") for k in kinds},
    }
    free = free_ports or {}
    ports = {name: str(free.get(target, target)) for name, target in spec.port_variables.items()}
    return Launch(
        argv=(spec.entrypoint or ()) + (spec.command or ()),
        environment=environment | dict(spec.environment) | ports,
        working_dir=spec.working_dir or "/",
        user=user_of(spec),
        cgroups=cgroups,
        oom_score=score_of(task.service_name),
    )


def as_requested(beside: Launch, spec: TaskSpec, request: PipeRequest) -> Launch:
    """Return a command beside a task with the user, directory and variables of the request."""
    argv = request.argv
    if request.entrypoint is not None:
        argv = request.entrypoint + argv
    elif request.kind is PipeKind.ONE_OFF:
        argv = (spec.entrypoint or ()) + (argv or spec.command or ())
    return evolve(
        beside,
        argv=argv,
        environment=beside.environment
        | dict(variable.partition("=")[::2] for variable in request.variables),
        working_dir=request.working_dir or beside.working_dir,
        user=user_of(evolve(spec, user=request.user)) if request.user else beside.user,
    )


def stop_signal(spec: TaskSpec) -> signal.Signals:
    """Return the signal that asks the task to end."""
    return signal_of(spec.stop_signal or "SIGTERM")


def signal_of(name: str) -> signal.Signals:
    """Return the signal with this name, with or without SIG, or with this number."""
    text = name.upper()
    try:
        if text.isdigit():
            return signal.Signals(int(text))
        return signal.Signals[text if text.startswith("SIG") else f"SIG{text}"]
    except (KeyError, ValueError) as error:
        message = f"there is no signal {name!r}"
        raise RuntimeFailure(Reason.CREATE_FAILED, message) from error


def user_of(spec: TaskSpec) -> User | None:
    """Return the user that `USER[:GROUP]` (names or numbers) means on this host.

    Return None for the agent's own user.
    """
    if spec.user is None:
        return None
    name, _, group = spec.user.partition(":")
    entry = _passwd(name)
    uid = entry.pw_uid if entry else int(name)
    gid = _gid(group) if group else (entry.pw_gid if entry else 0)
    if (uid, gid) == (os.geteuid(), os.getegid()):
        return None
    if os.geteuid() != 0:
        raise RuntimeFailure(
            Reason.CREATE_FAILED, f"only an agent that runs as root can run it as {spec.user!r}"
        )
    groups = os.getgrouplist(entry.pw_name, gid) if entry and not group else [gid]
    return User(uid=uid, gid=gid, groups=tuple(groups))


def published(spec: TaskSpec, free_ports: Mapping[int, int]) -> tuple[str, ...]:
    """Return where the ports can be reached. The process itself listens on them."""
    unpublished = sorted(set(spec.port_variables.values()) - {port.target for port in spec.ports})
    texts = (
        f"{port.host_ip or '0.0.0.0'}:{free_ports.get(port.target, port.target)}->{port.inside}"
        for port in (*spec.ports, *(Port(target=target) for target in unpublished))
    )
    return tuple(dict.fromkeys(texts))


def check_ports(spec: TaskSpec, free_ports: Mapping[int, int]) -> None:
    """Raise PORT_IN_USE if the task could not listen on its fixed ports."""
    for port in spec.ports:
        kind = socket.SOCK_STREAM if port.protocol is Protocol.TCP else socket.SOCK_DGRAM
        if port.protocol is Protocol.SCTP or port.target in free_ports:
            continue
        family = socket.AF_INET6 if ":" in port.host_ip else socket.AF_INET
        with contextlib.closing(socket.socket(family, kind)) as trial:
            trial.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            try:
                trial.bind((port.host_ip, port.target))
            except OSError as error:
                where = f"{port.host_ip or '0.0.0.0'}:{port.target}"
                message = f"{where} cannot be listened on: {error.strerror}"
                if error.errno == errno.EADDRINUSE:
                    message = f"{where} is taken on this node"
                raise RuntimeFailure(Reason.PORT_IN_USE, message) from error


def _passwd(name: str) -> pwd.struct_passwd | None:
    try:
        return pwd.getpwuid(int(name)) if name.isdigit() else pwd.getpwnam(name)
    except KeyError:
        if name.isdigit():
            return None
        message = f"this host has no user {name!r}"
        raise RuntimeFailure(Reason.CREATE_FAILED, message) from None


def _gid(group: str) -> int:
    try:
        return int(group) if group.isdigit() else grp.getgrnam(group).gr_gid
    except KeyError:
        message = f"this host has no group {group!r}"
        raise RuntimeFailure(Reason.CREATE_FAILED, message) from None
