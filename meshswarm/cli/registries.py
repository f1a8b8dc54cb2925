"""`meshswarm registry login|logout|ls`: manage the logins with which nodes pull images."""

import sys
from typing import Annotated

import typer

from meshswarm.actions.registries.logins import check_login, remove_login, store_login
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.listing import list_command
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.formats.wording import age
from meshswarm.model.registry import Credentials, RegistryLogin, host_of
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import instant
from meshswarm.store.handlers.credentials import MAX_LOGIN_BYTES
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import Table, View

app = typer.Typer(no_args_is_help=True)

Host = Annotated[
    str,
    typer.Argument(
        metavar="HOST", help="The registry as images name it; docker.io for Docker Hub."
    ),
]


@app.callback()
def registry() -> None:
    """Manage the logins with which nodes pull private images."""


@app.command("login")
def login(
    ctx: typer.Context,
    host: Host,
    username: Annotated[
        str | None,
        typer.Option("--username", "-u", metavar="NAME", help="The user's name at the registry."),
    ] = None,
    password_stdin: Annotated[
        bool,
        typer.Option("--password-stdin", help="Read the password or token from standard input."),
    ] = False,
    no_check: Annotated[
        bool, typer.Option("--no-check", help="Store the login without asking the registry.")
    ] = False,
    output: Output = None,
) -> None:
    """Store or renew the cluster's login for a registry.

    The registry must accept the login. It is encrypted like a secret, and no task is replaced.

    Example: `meshswarm registry login ghcr.io --username ada`
    """
    options, host = options_of(ctx, output), host_of(host)
    credentials = _credentials(username, password_stdin)

    async def put(client: Client) -> Outcome:
        if not no_check:
            await check_login(client, host, credentials)
        return await store_login(client, host, credentials)

    show(options, effects(ask(options, put).effects))


def _credentials(username: str | None, password_stdin: bool) -> Credentials:
    if password_stdin:
        if not username:
            raise typer.BadParameter("--password-stdin needs --username")
        try:
            password = sys.stdin.buffer.read(2 * MAX_LOGIN_BYTES).decode().rstrip("\r\n")
        except UnicodeDecodeError:
            raise typer.BadParameter("the password is not UTF-8 text") from None
    elif sys.stdin.isatty():
        username = username or str(typer.prompt("Username", err=True))
        password = typer.prompt("Password", hide_input=True, err=True)
    else:
        raise typer.BadParameter("without a terminal, give --username and --password-stdin")
    if not password:
        raise typer.BadParameter("the password is empty")
    if ":" in username or not username.isprintable():
        raise typer.BadParameter("a user's name has no colon and no control character")
    return Credentials(username=username, password=password)


@app.command("logout")
def logout(ctx: typer.Context, host: Host, output: Output = None) -> None:
    """Remove the cluster's login for a registry.

    Running tasks are not touched.

    Example: `meshswarm registry logout ghcr.io`
    """
    options, host = options_of(ctx, output), host_of(host)
    show(options, effects(ask(options, lambda client: remove_login(client, host)).effects))


@app.command("ls")
@list_command(Table.REGISTRY_LOGINS)
async def ls(_: Client, view: View) -> Listing:
    """List the registries for which the cluster has a login.

    Example: `meshswarm registry ls`
    """
    return logins(view, now_ms())


def logins(view: View, now_ms: int) -> Listing:
    """List the cluster's logins, without anything that is derived from a password."""
    updated = {host: login.updated_at_ms for host, login in view.registry_logins.items()}
    return Listing(
        columns=(
            Column("REGISTRY", "name", is_kept=True),
            Column("USERNAME", "username"),
            Column("UPDATED", lambda row: age(updated[str(row["name"])], now_ms)),
        ),
        rows=[login_row(view.registry_logins[host]) for host in sorted(view.registry_logins)],
        if_empty="no logins yet; `meshswarm registry login HOST` stores one",
    )


def login_row(login: RegistryLogin) -> Row:
    """Return the row of a login."""
    return {
        "name": login.host,
        "username": login.username,
        "updated_at": instant(login.updated_at_ms),
    }
