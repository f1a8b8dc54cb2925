"""`meshswarm git add|ls|inspect|keys|sync|pause|resume|rm`: deploy from git repositories."""

import sys
from collections.abc import Awaitable, Callable
from enum import Enum
from functools import partial
from getpass import getpass
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.actions.git import sources
from meshswarm.actions.git.source_spec import SourceChange
from meshswarm.actions.git.sources import keys_of, webhook_urls
from meshswarm.actions.previews.policies import PolicyChange
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.git import rows
from meshswarm.cli.previews import (
    PreviewBranches,
    PreviewData,
    PreviewDomain,
    PreviewIdle,
    PreviewInternet,
    PreviewLimit,
)
from meshswarm.cli.terminal.complete import (
    complete_git_source,
    complete_git_stack,
    complete_node,
    complete_stack,
)
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import (
    WAIT_S,
    Detach,
    Format,
    Options,
    Output,
    Stale,
    Timeout,
    options_of,
    seconds_of,
)
from meshswarm.cli.terminal.output import (
    Listing,
    Row,
    cell,
    show,
    show_document,
    show_result,
    terminal_width,
)
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.errors import Invalid
from meshswarm.model.access import AccessRole
from meshswarm.model.git import MAX_CA_BYTES, MAX_TOKEN_BYTES, POLL_S, LoginChange
from meshswarm.model.powers import GRANTS
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import Table, View

app = typer.Typer(no_args_is_help=True)

Source = Annotated[
    str | None,
    typer.Argument(
        metavar="[SOURCE]",
        help="The name of the source. You may leave it out if the cluster has only one.",
        autocompletion=complete_git_source,
    ),
]
_stack_option = partial(typer.Option, "--stack", metavar="STACK", autocompletion=complete_git_stack)


@app.callback()
def git() -> None:
    """Follow git repositories, so that a push is a deploy."""


@app.command("add")
def add(
    ctx: typer.Context,
    url: Url,
    name: Name = None,
    branch: Branch = None,
    paths: Paths = None,
    poll: Poll = None,
    mend: Mend = None,
    build_on: BuildOn = None,
    role: Role = None,
    stacks: OtherStacks = None,
    all_stacks: AllStacks = None,
    powers: Powers = None,
    token_file: TokenFile = None,
    user: User = None,
    ca_file: CaFile = None,
    host_key: HostKey = None,
    previews: PreviewBranches = None,
    preview_domain: PreviewDomain = None,
    preview_data: PreviewData = None,
    preview_limit: PreviewLimit = None,
    preview_idle: PreviewIdle = None,
    preview_internet: PreviewInternet = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Follow a repository, and wait until its stacks are deployed.

    For a source that exists, only the given options change. For SSH, the cluster makes a deploy
    key, which you add to the repository. Only admins may add sources.

    Example: `meshswarm git add git@example.com:acme/apps.git --path shop --path blog`
    """
    if host_key == "":  # an unset variable of a script must not turn the check off
        raise typer.BadParameter("--host-key needs a fingerprint")
    change = SourceChange(
        url=url,
        name=name,
        branch=branch,
        paths=paths or (),
        poll_s=poll,
        mends=mend,
        build_on=build_on,
        role=AccessRole(role.value) if role else None,
        other_stacks=stacks or (),
        all_stacks=all_stacks,
        powers=powers or (),
        preview_branches=previews,
        previews=PolicyChange(
            domain=preview_domain,
            data_of=preview_data,
            limit=preview_limit,
            idle_s=preview_idle,
            has_internet=preview_internet,
        ),
    )
    token = content_of(token_file, "--token-file", MAX_TOKEN_BYTES)
    login = LoginChange(
        user=user or "",
        token=token.decode("utf-8-sig", errors="replace"),
        ca=content_of(ca_file, "--ca-file", MAX_CA_BYTES),
        host_key=host_key or "",
    )
    options, wait_s = options_of(ctx, output), None if detach else timeout
    tell = options.on_notice
    _show_after(options, lambda client: sources.add_source(client, change, login, wait_s, tell))


@app.command("ls")
def ls(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the stacks that follow git, with their last commits.

    Example: `meshswarm git ls`
    """

    async def make(_: Client, view: View) -> Listing:
        is_piped = options.format in (Format.TABLE, Format.WIDE) and not terminal_width(options)
        if is_piped and not (view.git_sources or watch):
            say(rows.NO_SOURCE)
        return rows.stacks(
            view, (source for _, source in sorted(view.git_sources.items())), now_ms()
        )

    options = options_of(ctx, output, stale=stale)
    tables = (*sources.TABLES, Table.SERVICES, Table.TASKS, Table.REVISIONS, Table.ROLLOUTS)
    show_list(options, tables, make, filters=filters, watch=watch)


@app.command("inspect")
def inspect(
    ctx: typer.Context, source: Source = None, stale: Stale = False, output: Output = None
) -> None:
    """Show a source's settings, and the details of its stacks.

    Example: `meshswarm git inspect apps`
    """
    options = options_of(ctx, output, stale=stale)
    view = ask(options, sources.read_sources)
    show_document(options, rows.source_row(view, sources.chosen_source(view, source)))


@app.command("keys")
def keys(
    ctx: typer.Context,
    source: Annotated[
        str | None,
        typer.Argument(
            metavar="[SOURCE]",
            help="Also print the deploy key and the webhook of this source.",
            autocompletion=complete_git_source,
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Print the cluster's public key for SOPS, or all keys of a source.

    Without a source, the output is only the age recipient, which `sops encrypt --age` takes. It
    is that of the first source; each further source has its own. Only admins may read keys.

    Example: `meshswarm git keys apps`
    """
    options = options_of(ctx, output)

    async def read(client: Client) -> Row:
        view = await sources.read_sources(client)
        chosen = None if source is None else sources.chosen_source(view, source)
        found = await keys_of(client, source or "")
        urls = await webhook_urls(client, source, options.on_notice) if source else []
        return rows.keys_row(found, chosen, urls)

    row = ask(options, read)
    lines = (
        f"{key.replace('_', ' ').removesuffix('s') + ':':16}{cell(item)}"
        for key, value in row.items()
        for item in filter(None, value if isinstance(value, list) else [value])
    )
    show_result(options, row, "\n".join(lines) if source else cell(row["age_recipient"]))


@app.command("sync")
def sync(
    ctx: typer.Context,
    source: Source = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Also deploy each stack whose last commit was bad, or that was changed by hand. "
            "Stacks that you have rolled back are skipped.",
        ),
    ] = False,
    stacks: Annotated[
        list[str] | None,
        _stack_option(
            help="With --force, deploy only this stack again, whatever its state. This also "
            "overrides a rollback by hand. Repeat it for more stacks."
        ),
    ] = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Look for a new commit now, and wait until it is deployed.

    The command fails if a stack's last commit is bad, with exit code 9 after a rollback.

    Example: `meshswarm git sync apps`
    """
    if stacks and not force:
        raise typer.BadParameter("--stack needs --force; a plain sync deploys all changed stacks")
    options, wait_s = options_of(ctx, output), None if detach else timeout
    forced, tell = (stacks or []) if force else None, options.on_notice
    _show_after(options, lambda client: sources.sync_source(client, source, forced, wait_s, tell))


@app.command("pause")
def pause(ctx: typer.Context, source: Source = None, output: Output = None) -> None:
    """Stop deploying commits and mending drift. A rollout that has begun continues.

    Example: `meshswarm git pause apps`
    """
    options = options_of(ctx, output)
    outcome = ask(options, lambda client: sources.pause_source(client, source, is_paused=True))
    show(options, effects(outcome.effects))


@app.command("resume")
def resume(ctx: typer.Context, source: Source = None, output: Output = None) -> None:
    """Follow a paused source again, from its newest commit.

    Example: `meshswarm git resume apps`
    """
    options = options_of(ctx, output)
    outcome = ask(options, lambda client: sources.pause_source(client, source, is_paused=False))
    show(options, effects(outcome.effects))


@app.command("rm")
def rm(
    ctx: typer.Context,
    source: Annotated[
        str,
        typer.Argument(
            metavar="SOURCE", help="The name of the source.", autocompletion=complete_git_source
        ),
    ],
    stacks: Annotated[
        list[str] | None,
        _stack_option(help="Stop following only this stack. Repeat it for more stacks."),
    ] = None,
    output: Output = None,
) -> None:
    """Stop following a repository, or some of its folders. The stacks keep running.

    A removed source loses its token, its deploy key and the secret of its webhook.

    Example: `meshswarm git rm apps --stack blog`
    """
    options = options_of(ctx, output)
    tell = options.on_notice
    outcome = ask(options, lambda client: sources.remove_source(client, source, stacks or (), tell))
    show(options, effects(outcome.effects))


def _show_after(options: Options, action: Callable[[Client], Awaitable[str]]) -> None:
    """Run an action that returns the name of a source, and list the stacks of that source."""

    async def run(client: Client) -> Listing:
        name = await action(client)
        view = await sources.read_sources(client)
        return rows.stacks(view, [sources.chosen_source(view, name)], now_ms())

    show(options, ask(options, run))


# --- the options of `git add`, and the files that they name ---------------------------------------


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
