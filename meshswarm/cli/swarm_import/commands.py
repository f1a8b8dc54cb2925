"""The command `meshswarm import swarm`."""

from pathlib import Path
from typing import Annotated

import typer

from meshswarm.agent.runtimes.docker.swarm_reading import read_swarm
from meshswarm.cli.swarm_import.files import TODO, files_of
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.whole_file import check_target, written
from meshswarm.errors import MeshswarmError
from meshswarm.features.builds.agent.client_engine import use_docker_context
from meshswarm.formats.wording import count

app = typer.Typer(no_args_is_help=True, help="Write Compose files for what another system runs.")


@app.callback()
def group() -> None:
    """Keep `swarm` a subcommand, although it is the only one."""


@app.command()
def swarm(
    folder: Annotated[
        Path, typer.Argument(metavar="FOLDER", help="Where to write the files.")
    ] = Path("from-swarm"),
    host: Annotated[
        str,
        typer.Option(
            "--host",
            "-H",
            metavar="URL",
            help="The engine of one of the swarm's managers, such as unix:///var/run/docker.sock.",
            show_default="the engine that `docker` uses",
        ),
    ] = "",
    force: Annotated[bool, typer.Option("--force", help="Replace files that exist.")] = False,
) -> None:
    """Write Compose files for a running Docker swarm.

    Each stack gets STACK.yml, and TODO.md lists what needs a hand, such as the contents of secrets.
    The swarm is only read, and nothing is deployed. The names of the files go to standard output.

    Example: `meshswarm import swarm ./stacks`
    """
    if not host:
        use_docker_context()
    objects = read_swarm(host)
    texts = files_of(objects)
    for name in texts:
        check_target(folder / name, force=force)
    try:
        folder.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(folder)) from error
    for name, text in texts.items():
        with written(folder / name) as file:
            file.write(text.encode())
        print(folder / name)
    say(f"Read {count(len(objects.services), 'service')}. Begin with {folder / TODO}.")
