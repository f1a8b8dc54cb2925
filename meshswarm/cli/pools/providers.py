"""`meshswarm node provider`: the providers that come with meshswarm. The leader calls them."""

import json
import sys
from enum import Enum
from typing import Annotated

import typer

from meshswarm.cli.nodes.node_home import require_linux
from meshswarm.cli.pools.container_hosts import ContainerHosts
from meshswarm.cli.pools.requests import MAX_REQUEST_BYTES, Hosts, request_in
from meshswarm.cli.terminal.arguments import DataDir
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import MeshswarmError

app = typer.Typer(no_args_is_help=True, help="Add and remove hosts for `node autoscale`.")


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
