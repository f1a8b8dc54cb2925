"""`meshswarm node provider`: the providers that come with meshswarm. The leader calls them."""

import fcntl
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from enum import Enum
from pathlib import Path
from typing import Annotated, Protocol

import typer
from attrs import field, frozen

from meshswarm.cli.dev import run
from meshswarm.cli.nodes.joining import PATIENCE_S, write_member
from meshswarm.cli.nodes.new_node import Place
from meshswarm.cli.nodes.node_home import require_linux
from meshswarm.cli.terminal.arguments import DataDir
from meshswarm.cli.terminal.messages import say
from meshswarm.cluster.members.join_token import token_in
from meshswarm.dev import layout as layouts
from meshswarm.dev.hosts import Remains
from meshswarm.dev.layout import Layout, NodeFiles
from meshswarm.errors import Conflict, Invalid, MeshswarmError
from meshswarm.formats.pasted_line import JOIN_TOKEN, decode
from meshswarm.node import process_files as processes
from meshswarm.node.joining import ask_to_join, own_keys
from meshswarm.settings import load_settings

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

MAX_REQUEST_BYTES = 1 << 20

_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,62}")
"""Names become parts of paths, labels and arguments."""


@frozen(kw_only=True)
class Request:
    """The parts of a request that meshswarm's own providers use."""

    cluster: str
    pool: str
    node: str
    token: str = field(repr=False)
    runtimes: tuple[str, ...]


class Hosts(Protocol):
    """A provider. Each call may be repeated, and touches only the hosts of the request's pool."""

    def add(self, request: Request) -> None:
        """Start a host that joins under the request's name, unless it exists."""

    def remove(self, request: Request) -> None:
        """Delete the host, if it exists."""

    def names(self, request: Request) -> Collection[str]:
        """Return the names of the pool's hosts."""


def request_in(data: bytes, verb: str) -> Request:
    """Return the request for this verb. Raises `Invalid`."""
    try:
        fields = json.loads(data)
    except ValueError, RecursionError:
        fields = None
    if not isinstance(fields, dict):
        raise Invalid(
            "a provider needs a JSON request on stdin; see `meshswarm help node-autoscale`"
        )
    for key in ("cluster", "pool") if verb == "list" else ("cluster", "pool", "node"):
        if not isinstance(fields.get(key), str) or not _NAME.fullmatch(fields[key]):
            raise Invalid(f"the request's `{key}` is missing, or is not a valid name")
    token, runtimes = fields.get("token", ""), fields.get("runtimes", [])
    if verb == "add" and not (token and isinstance(token, str) and token.isprintable()):
        raise Invalid("the request has no `token`")
    if not isinstance(runtimes, list) or any(
        runtime not in ("docker", "process") for runtime in runtimes
    ):
        raise Invalid("the request's `runtimes` must be a list of `docker` and `process`")
    return Request(
        cluster=fields["cluster"],
        pool=fields["pool"],
        node=fields.get("node", ""),
        token=token,
        runtimes=tuple(runtimes),
    )


class DevHosts:
    """The nodes that pools have added to a dev cluster."""

    def __init__(self, data_dir: Path | None) -> None:
        self._data_dir = data_dir

    def add(self, request: Request) -> None:
        """Let a new node join, and start it. A repeated call finishes what is missing."""
        with self._locked(request) as layout:
            node = NodeFiles(layout.root / request.node)
            if not node.pool_mark(request.pool).exists():
                if node.folder.exists() and any(node.folder.iterdir()):
                    raise Conflict(f"{node.name} exists, and is not of the pool {request.pool}")
                node.folder.mkdir(exist_ok=True)
                node.pool_mark(request.pool).touch()
            if not node.state.exists():
                _join(node, request)
            if processes.noted(node.mark) is None:
                run.start(layout, node)

    def remove(self, request: Request) -> None:
        """End the node with its tasks, and delete its folder."""
        with self._locked(request) as layout:
            node = NodeFiles(layout.root / request.node)
            if not node.pool_mark(request.pool).exists():
                return
            if node.config.exists():
                with suppress(Conflict):  # a node ends by itself once it learns of its removal
                    run.aim(node)()
                Remains(node).end(remove=True)
                node.config.unlink()
            with suppress(FileNotFoundError):
                shutil.rmtree(node.state)
            node.mark.unlink(missing_ok=True)
            shutil.rmtree(node.folder)

    def names(self, request: Request) -> list[str]:
        """Return the names of the pool's nodes."""
        with self._locked(request) as layout:
            nodes = (NodeFiles(folder) for folder in layout.root.iterdir() if folder.is_dir())
            return [node.name for node in nodes if node.pool_mark(request.pool).exists()]

    @contextmanager
    def _locked(self, request: Request) -> Iterator[Layout]:
        """Yield the cluster to one call at a time. The call of a killed leader may still run."""
        layout = layouts.find(self._data_dir)
        with (layout.root / "provider.lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if load_settings(layout.nodes()[0].config, {}).cluster.id != request.cluster:
                raise Conflict(f"{layout.root} has another cluster; name yours with --data-dir")
            yield layout


def _join(node: NodeFiles, request: Request) -> None:
    place = Place(name=node.name, config=node.config, data_dir="state", runtimes=request.runtimes)
    pair, address = own_keys(place.key), f"127.0.0.1:{layouts.free_ports(1)[0]}"
    token = token_in(decode(JOIN_TOKEN, request.token))
    answer = ask_to_join(token, pair, node.name, address, PATIENCE_S)
    node.config.unlink(missing_ok=True)
    write_member(place, pair.public, address, answer)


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

    The containers must reach the managers. The engine shows the used token in their environment.
    To limit the CPUs that a node reports, use `--run-option=--cpuset-cpus=0-3`.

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
