"""Create the runtimes that a node's settings name."""

from pathlib import Path
from typing import assert_never

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.runtimes.process.runtime import ProcessRuntime, root_of
from meshswarm.agent.saved.state_keys import StateKeys
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.model.service import RuntimeKind
lazy from meshswarm.agent.runtimes.docker.runtime import DockerRuntime


def make_runtimes(
    settings: AgentSettings,
    identity: AgentIdentity,
    data_dir: Path,
    files: FilesRoot,
    keys: StateKeys,
) -> tuple[Runtime, ...]:
    """Return the runtimes that the settings name. Docker's library is loaded only if one of them
    needs it."""
    made: list[Runtime] = []
    for kind in settings.runtimes:
        match kind:
            case RuntimeKind.PROCESS:
                made.append(
                    ProcessRuntime(
                        root_of(data_dir),
                        cluster_id=identity.cluster_id,
                        node_id=identity.node_id,
                        node_name=identity.name,
                        log_bytes=settings.log_bytes_max,
                        files=files,
                        keys=keys,
                    )
                )
            case RuntimeKind.DOCKER:
                made.append(
                    DockerRuntime(
                        cluster_id=identity.cluster_id,
                        node_id=identity.node_id,
                        node_name=identity.name,
                        host=settings.docker_host,
                        forbidden=settings.forbid,
                        folders_file=data_dir / "folders.json",
                        parallel=settings.max_parallel_starts,
                        log_bytes=settings.log_bytes_max,
                        files=files,
                    )
                )
            case _:
                assert_never(kind)
    return tuple(made)
