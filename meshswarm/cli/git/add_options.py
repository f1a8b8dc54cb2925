"""Define the options of `git add`, and read the files that they name."""

import sys
from enum import Enum
from getpass import getpass
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.terminal.complete import complete_git_source, complete_node, complete_stack
from meshswarm.cli.terminal.options import seconds_of
from meshswarm.errors import Invalid
from meshswarm.model.git import POLL_S
from meshswarm.model.powers import GRANTS


class SourceRole(Enum):
    """The roles with which a source can deploy."""

    DEPLOY = "deploy"
    ADMIN = "admin"


Url = Annotated[
    str,
    typer.Argument(
        metavar="URL", help="The address of the repository, without a password or token."
    ),
]
Name = Annotated[
    str | None,
    typer.Option(
        "--name",
        metavar="NAME",
        help="The name of the source. It is needed to give a source another URL or branch.",
        show_default="the repository's name",
        autocompletion=complete_git_source,
    ),
]
Branch = Annotated[
    str | None,
    typer.Option(
        "--branch",
        metavar="BRANCH",
        help="Follow this branch.",
        show_default="the server's default",
    ),
]
Paths = Annotated[
    list[str] | None,
    typer.Option(
        "--path",
        metavar="[STACK=]FOLDER",
        help="Deploy this folder or Compose file as a stack, which is named after the folder "
        "unless you name it. Repeat it for more stacks. Folders that you added before are kept.",
        show_default="the top of the repository",
    ),
]
Poll = Annotated[
    float | None,
    typer.Option(
        "--poll",
        metavar="DURATION",
        help="Ask the server for new commits at this interval.",
        parser=seconds_of,
        show_default=f"{POLL_S:g}s",
    ),
]
Mend = Annotated[
    bool | None,
    typer.Option(
        "--mend/--no-mend",
        help="Undo changes by hand, or only report them.",
        show_default="no-mend",
    ),
]
BuildOn = Annotated[
    str | None,
    typer.Option(
        "--build-on",
        metavar="NODE",
        help="Build images on this node. Give an empty name to let the leader choose again.",
        autocompletion=complete_node,
    ),
]
Role = Annotated[
    SourceRole | None,
    typer.Option(
        "--role",
        help="The role with which commits are deployed. Whoever can push gets its rights.",
        show_default="deploy",
    ),
]
OtherStacks = Annotated[
    list[str] | None,
    typer.Option(
        "--stack",
        metavar="STACK",
        help="Also give the source the right to this stack, for example to join its networks. "
        "Repeat it for more stacks.",
        autocompletion=complete_stack,
    ),
]
AllStacks = Annotated[
    bool | None,
    typer.Option(
        "--all-stacks/--own-stacks",
        help="Let the source change all stacks. --own-stacks limits it again, and drops the "
        "rights of earlier --stack options.",
        show_default="own-stacks",
    ),
]
Powers = Annotated[
    list[str] | None,
    typer.Option(
        "--allow",
        metavar="POWER",
        help=f"Grant whoever can push this power over hosts: {', '.join(GRANTS)}. Repeat the "
        "option for several. They replace earlier grants, so `--allow none` takes all back.",
    ),
]
TokenFile = Annotated[
    Path | None,
    typer.Option(
        "--token-file",
        metavar="FILE",
        help="Log in over HTTPS with the token in this file. With -, read standard input.",
    ),
]
User = Annotated[
    str | None,
    typer.Option("--user", metavar="USER", help="The user of the token, if the server checks it."),
]
CaFile = Annotated[
    Path | None,
    typer.Option(
        "--ca-file", metavar="FILE", help="Trust the authority in this PEM file for HTTPS."
    ),
]
HostKey = Annotated[
    str | None,
    typer.Option(
        "--host-key",
        metavar="SHA256:...",
        help="Accept the SSH server only if its host key has this fingerprint. If that key"
        " changes, give its new fingerprint here.",
        show_default="the keys at the first contact",
    ),
]


def content_of(path: Path | None, option: str, most_bytes: int) -> bytes:
    """Return the file without white space around it; nothing for None. Raises `Invalid`."""
    if path is None:
        return b""
    try:
        if str(path) != "-":
            with path.open("rb") as file:
                data = file.read(most_bytes + 1)
        elif sys.stdin.isatty():
            data = getpass(f"Paste the line for {option} (it is not shown): ").encode()
        else:
            data = sys.stdin.buffer.read(most_bytes + 1)
    except OSError as error:  # the path is not quoted, since a user may give the token itself
        raise Invalid(f"cannot read the file of {option}: {error.strerror}") from error
    if len(data) > most_bytes:
        raise Invalid(f"the file of {option} has more than {most_bytes:,} bytes")
    if not data.strip():
        raise Invalid(f"the file of {option} is empty")
    return data.strip()
