"""Derive the container of `meshswarm run` from the container of a task. Pure functions."""

from collections.abc import Mapping
from typing import Any

from meshswarm.agent.runtimes.docker.containers.start_permits import NULL
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.task import Reason

Json = dict[str, Any]


def config_of(
    task: Json, request: PipeRequest, labels: Mapping[str, str], *, is_fenced: bool
) -> Json:
    """Return the body of `POST /containers/create`. `task` is the inspected container.

    The new container has none of the task's ports, addresses and labels, so no traffic finds it.

    :raises RuntimeFailure: if the command could harm the task's data.
    """
    given = task["Config"]
    host = task["HostConfig"] | {
        "PortBindings": {},
        "PublishAllPorts": False,
        "LogConfig": {"Type": "none"},
        "Devices": [d for d in task["HostConfig"]["Devices"] or () if d["PathInContainer"] != NULL],
        **_shared_namespaces(task, request, is_fenced=is_fenced),
    }
    variables = {one.partition("=")[0]: one for one in (*(given["Env"] or ()), *request.variables)}
    entrypoint, command = given["Entrypoint"], request.argv or given["Cmd"]
    if request.entrypoint is not None:
        entrypoint, command = request.entrypoint, request.argv
    if request.window is not None:
        host["ConsoleSize"] = [request.window.rows, request.window.columns]
        if host.get("Init") is None:
            host["Init"] = True  # a container's first process would ignore Ctrl-C
    return {
        "Image": task["Image"],
        "Entrypoint": list(entrypoint or [""]),  # [""] clears the image's
        "Cmd": list(command or ()),
        "Env": list(variables.values()),
        "User": request.user or given["User"],
        "WorkingDir": request.working_dir or given["WorkingDir"],
        "Labels": dict(labels),
        "Healthcheck": {"Test": ["NONE"]},
        "Tty": request.window is not None,
        **dict.fromkeys(("OpenStdin", "StdinOnce", "AttachStdin"), request.has_input),
        "HostConfig": host,
    }


def further_networks(task: Json, config: Json) -> list[str]:
    """Return the task's networks in which the new container is not created."""
    first, networks = config["HostConfig"]["NetworkMode"], task["NetworkSettings"]["Networks"] or {}
    return [name for name in networks if name != first] if first in networks else []


def _shared_namespaces(task: Json, request: PipeRequest, *, is_fenced: bool) -> Json:
    """Return the options with which a container that can write data never outlives the task.

    Moves, restores and takeovers rely on nobody writing a volume once its tasks have ended. The
    kernel ends all processes of a PID namespace with its first one, even if no agent runs. A fence
    also cuts the traffic of the task's network namespace.
    """
    written = [m["Destination"] for m in task["Mounts"] if m["RW"] and m["Type"] != "tmpfs"]
    if not written and not is_fenced:
        return {}
    why = f"the service writes to {min(written)}" if written else "the service has `stop_after`"
    if not request.argv and not request.entrypoint:
        raise _refused(f"{why}, so its own command must not run twice; name another command")
    if not task["State"]["Running"]:
        raise _refused(f"{why}, so `run` needs a running task; start the service, or use a job")
    if task["HostConfig"]["PidMode"]:
        raise _refused(f"{why} and sets `pid`, so a command could outlive it; use `meshswarm exec`")
    shared: Json = {"PidMode": f"container:{task['Id']}", "Init": False}
    if is_fenced and not task["HostConfig"]["NetworkMode"].startswith("container:"):
        inherited = ("Dns", "DnsOptions", "DnsSearch", "ExtraHosts", "Links", "Sysctls")
        shared |= {"NetworkMode": shared["PidMode"], **dict.fromkeys(inherited)}
    return shared


def _refused(message: str) -> RuntimeFailure:
    return RuntimeFailure(Reason.CREATE_FAILED, message)
