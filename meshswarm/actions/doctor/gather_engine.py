"""Ask the container engine of this host for its version and its warnings."""

import errno
import os
import shutil
import socket
from collections.abc import Mapping

from meshswarm.actions.doctor.host_facts import EngineFacts, EngineProblem
from meshswarm.agent.runtimes.docker.engine.address import USUAL_SOCKET, default_address, is_snap
from meshswarm.agent.runtimes.interface import RuntimeFailure
lazy from meshswarm.agent.runtimes.docker.engine.calls import Engine

UNIX = "unix://"
USUAL = USUAL_SOCKET

POOL_SIZE = 1

PROBLEMS = {
    errno.ENOENT: EngineProblem.NO_SOCKET,
    errno.ECONNREFUSED: EngineProblem.NOBODY_LISTENS,
    errno.EACCES: EngineProblem.DENIED,
    errno.EPERM: EngineProblem.DENIED,
}


def engine_facts(docker_host: str, environment: Mapping[str, str]) -> EngineFacts:
    """Return the facts about the engine at `docker_host`, or else at the default address.

    An engine that hangs delays the answer.
    """
    address = docker_host or default_address(environment)
    is_installed = shutil.which("dockerd") is not None or shutil.which("docker") is not None
    if address.startswith(UNIX) and (error := _unreachable(address.removeprefix(UNIX))):
        return EngineFacts(
            address=address,
            problem=PROBLEMS.get(error.errno or 0, EngineProblem.OTHER),
            message=os.strerror(error.errno or 0),
            is_installed=is_installed,
        )
    engine = Engine(docker_host, POOL_SIZE)
    try:
        version, traits = engine.version(), engine.traits()
        return EngineFacts(
            address=address,
            version=version,
            warnings=traits.warnings,
            is_snap=is_snap(traits.root_dir),
        )
    except RuntimeFailure as failure:
        return EngineFacts(address=address, problem=EngineProblem.OTHER, message=failure.message)
    finally:
        engine.close()


def _unreachable(path: str) -> OSError | None:
    """Return why nobody can connect to this socket, or None if it is possible."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        try:
            probe.connect(path)
        except OSError as error:
            return error
    return None
