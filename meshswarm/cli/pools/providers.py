"""`meshswarm node provider`: the providers that come with meshswarm. The leader calls them."""

import json
import os
import subprocess
import sys
from collections.abc import Sequence
from enum import Enum
from typing import Annotated

import typer

from meshswarm.cli.nodes.node_home import require_linux
from meshswarm.cli.pools.requests import MAX_REQUEST_BYTES, Hosts, Request, request_in
from meshswarm.cli.terminal.arguments import DataDir
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import MeshswarmError

app = typer.Typer(no_args_is_help=True, help="Add and remove hosts for `node autoscale`.")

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


class Word(Enum):
    """The verbs of a provider."""

    ADD = "add"
    REMOVE = "remove"
    LIST = "list"


Verb = Annotated[
    Word,
    typer.Argument(metavar="add|remove|list", help="What to do. The request is JSON on stdin."),
]


@app.command("dev")
def dev(
    verb: Verb,
    data_dir: DataDir = None,
) -> None:
    """Start and stop nodes of `meshswarm dev`.

    Example: `meshswarm node provider dev list`
    """
    from meshswarm.cli.pools.dev_hosts import DevHosts

    require_linux()
    _serve(verb, DevHosts(data_dir))


@app.command("docker")
def docker(
    verb: Verb,
    image: Annotated[
        str, typer.Option("--image", metavar="IMAGE", help="An image with `meshswarm` and `sh`.")
    ],
    host: Annotated[
        str | None,
        typer.Option(
            "--host",
            metavar="URL",
            help="The engine, as for `docker --host`. Every manager must reach the same one.",
            show_default="the usual socket",
        ),
    ] = None,
    run_options: Annotated[
        list[str] | None,
        typer.Option(
            "--run-option",
            metavar="OPTION",
            help="Pass this word to `docker run`. Repeat the option for more.",
        ),
    ] = None,
) -> None:
    """Run nodes as containers on a host with an engine.

    Example: `meshswarm node provider docker --image meshswarm:1 --host ssh://big-host list`
    """
    _serve(verb, ContainerHosts(image, host, run_options or ()))


def _serve(verb: Word, hosts: Hosts) -> None:
    """Carry out the request. An error is one line, since the leader reports only the last one."""
    try:
        typed = b"" if sys.stdin.isatty() else sys.stdin.buffer.read(MAX_REQUEST_BYTES)
        request = request_in(typed, verb.value)
        if verb is Word.ADD:
            hosts.add(request)
        elif verb is Word.REMOVE:
            hosts.remove(request)
        else:
            print(json.dumps({"nodes": sorted(hosts.names(request))}))
    except MeshswarmError as error:
        say(f"error: {error.message}")
        raise typer.Exit(1) from error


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
