"""Provide nodes as containers, through the `docker` command."""

import os
import subprocess
from collections.abc import Sequence

from meshswarm.cli.pools.requests import Request
from meshswarm.errors import MeshswarmError

LABEL = "meshswarm.pool"
"""Marks a pool's containers. The value is `CLUSTER/POOL`."""

START = """\
token=$JOIN_TOKEN; unset JOIN_TOKEN
config=/etc/meshswarm/node.toml
if [ ! -e $config ]; then
    printf %s "$token" | meshswarm node join - --config $config --no-start "$@" || exit
fi
exec meshswarm node start --config $config
"""
"""The container's command. `printf` is part of the shell, so the token is in no arguments."""


class ContainerHosts:
    """The containers of pools on one engine."""

    def __init__(self, image: str, host: str | None, run_options: Sequence[str]) -> None:
        self._image, self._run_options = image, run_options
        self._command = ["docker", *([f"--host={host}"] if host else [])]

    def add(self, request: Request) -> None:
        """Create the container unless it exists, and start it."""
        if request.node not in self.names(request):
            try:
                self._docker(*self._creation(request), JOIN_TOKEN=request.token)
            except MeshswarmError:
                if request.node not in self.names(request):  # else an earlier call was faster
                    raise
        self._docker("start", request.node)

    def _creation(self, request: Request) -> list[str]:
        return [
            "create",
            f"--name={request.node}",
            f"--hostname={request.node}",
            f"--label={LABEL}={request.cluster}/{request.pool}",
            "--env=JOIN_TOKEN",
            "--init",
            "--restart=unless-stopped",
            "--entrypoint=sh",
            *self._run_options,
            self._image,
            *("-c", START, "sh", f"--name={request.node}"),
            *(f"--runtime={kind}" for kind in request.runtimes),
        ]

    def remove(self, request: Request) -> None:
        """Delete the container, if it exists and is the pool's."""
        if request.node in self.names(request):
            self._docker("rm", "--force", "--volumes", request.node)

    def names(self, request: Request) -> list[str]:
        """Return the names of the pool's containers, whether they run or not."""
        own = f"--filter=label={LABEL}={request.cluster}/{request.pool}"
        return self._docker("ps", "--all", own, "--format={{.Names}}").split()

    def _docker(self, *arguments: str, **variables: str) -> str:
        try:
            done = subprocess.run(
                [*self._command, *arguments],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                env=os.environ | variables,
                text=True,
                errors="replace",
                check=False,
            )
        except OSError as error:
            raise MeshswarmError(f"cannot run docker: {error.strerror}") from error
        if done.returncode:
            lines = (line for line in done.stderr.splitlines() if "--help'" not in line)
            why = " ".join(" ".join(lines).split()) or f"exit code {done.returncode}"
            raise MeshswarmError(f"docker {arguments[0]}: {why}")
        return done.stdout
