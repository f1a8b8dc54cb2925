"""`meshswarm client invite|token|certificate|credentials|logout`: logins over HTTP."""

from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal import whole_file
from meshswarm.cli.terminal.complete import complete_client
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show, show_result
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.compose.attributes import parse_text
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats.wording import age
from meshswarm.ids import NodeId
from meshswarm.model.access import check_role
from meshswarm.model.credential import INVITATION_MS, Credential
from meshswarm.model.member import MemberRole
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import instant
from meshswarm.store.handlers.credentials import holder_of
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.clients import end, id_of, new_certificate, new_token
lazy from meshswarm.actions.dashboard import invite as new_invitation
lazy from meshswarm.cli.services.update import spec_edits

Name = Annotated[
    str,
    typer.Argument(
        metavar="NAME",
        help="The name of the client. Only admins can name another client than their own.",
        autocompletion=complete_client,
    ),
]
Expires = Annotated[
    str,
    typer.Option(
        "--expires",
        metavar="DURATION",
        help="How long it is valid, such as 12h or 90d; `never` for no end.",
    ),
]


def invite(ctx: typer.Context, name: Name, output: Output = None) -> None:
    """Print a link that invites a client to the dashboard.

    The link works once, within 24 hours, and replaces the client's unused one. The dashboard needs
    an address first: `meshswarm dashboard --publish HOST`.

    Example: `meshswarm client invite anna`
    """

    async def made(client: Client) -> str:
        return await new_invitation(client, await _member_id(client, name))

    link = ask(options_of(ctx, None), made)
    say(
        f"Send this link to {name} alone. It works once, within {INVITATION_MS // 3_600_000} hours:"
    )
    show_result(options_of(ctx, output), {"link": link}, link)


def token(
    ctx: typer.Context, name: Name, expires: Expires = "never", output: Output = None
) -> None:
    """Print a token that logs a program in over HTTP.

    The token is a secret, which is kept nowhere else. It has the client's role on every manager.

    Example: `meshswarm client token prometheus > /etc/prometheus/meshswarm.token`
    """
    lifetime_ms = _lifetime_ms(expires)

    async def made(client: Client) -> str:
        return await new_token(client, await _member_id(client, name), lifetime_ms)

    secret = ask(options_of(ctx, None), made)
    say(f"The token is not shown again. To end it: meshswarm client logout {name} {id_of(secret)}")
    show_result(options_of(ctx, output), {"id": id_of(secret), "token": secret}, secret)


def certificate(
    ctx: typer.Context,
    name: Name,
    folder: Annotated[
        Path,
        typer.Argument(metavar="DIR", help="The folder for the files. It is created if necessary."),
    ],
    expires: Expires = "never",
    force: Annotated[
        bool, typer.Option("--force", help="Replace files that are in the folder already.")
    ] = False,
    output: Output = None,
) -> None:
    """Write the files with which Docker's tools log in.

    They are ca.pem, cert.pem and key.pem. Name their folder in DOCKER_CERT_PATH. key.pem is a
    secret, which is kept nowhere else.

    Example: `meshswarm client certificate anna ~/.docker/shop`
    """
    lifetime_ms = _lifetime_ms(expires)
    for file in ("ca.pem", "cert.pem", "key.pem"):
        whole_file.check_target(folder / file, force=force)

    async def made(client: Client) -> tuple[str, dict[str, bytes]]:
        member_id = await _member_id(client, name)
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            raise MeshswarmError(f"cannot write: {error.strerror}", where=str(folder)) from error
        return await new_certificate(client, member_id, name, lifetime_ms)

    made_id, files = ask(options_of(ctx, None), made)
    for file, content in files.items():
        with whole_file.written(folder / file) as target:
            target.write(content)
    say(f"Wrote {', '.join(files)}. To end them: meshswarm client logout {name} {made_id}")
    show_result(options_of(ctx, output), {"id": made_id})


def credentials(
    ctx: typer.Context, filters: Filters = None, watch: Watch = False, output: Output = None
) -> None:
    """List tokens, certificates, passkeys, links and sessions.

    Example: `meshswarm client credentials --filter client=anna`
    """
    columns = (
        Column("ID", "id", is_kept=True),
        Column("CLIENT", "client", is_kept=True),
        Column("KIND", "kind", is_kept=True),
        Column("EXPIRES IN", lambda row: row["expires_in"] or "never"),
        Column("AGE", "age"),
    )

    async def make(client: Client, view: View) -> Listing:
        if (me := view.members.get(client.member_id)) is not None:  # or the table is left out
            check_role(me.name, me.access, TABLE_NEEDS[Table.CREDENTIALS])
        now = now_ms()
        rows = [
            credential_row(credential, holder.name, now)
            for credential in sorted(
                view.credentials.values(),
                key=lambda credential: (credential.since_ms, credential.id),
            )
            if (holder := holder_of(view, credential, now)) is not None
        ]
        empty = "no client can log in over HTTP; `meshswarm client token NAME` changes that"
        return Listing(columns=columns, rows=rows, name_key="id", if_empty=empty)

    tables = (Table.MEMBERS, Table.CREDENTIALS)
    show_list(options_of(ctx, output), tables, make, filters=filters, watch=watch)


def credential_row(credential: Credential, client: str, now_ms: int) -> Row:
    """Return a credential for programs."""
    ends_ms = credential.expires_at_ms
    return {
        "id": credential.id,
        "client": client,
        "kind": credential.kind.value,
        "expires_at": instant(ends_ms or 0),
        "expires_in": None if ends_ms is None else age(now_ms, ends_ms),
        "created_at": instant(credential.since_ms),
        "age": age(credential.since_ms, now_ms),
    }


def logout(
    ctx: typer.Context,
    name: Name,
    ids: Annotated[
        list[str] | None,
        typer.Argument(
            metavar="[ID]...",
            help="The credentials to end, as `meshswarm client credentials` lists them.",
            show_default="all browser sessions and links",
        ),
    ] = None,
    output: Output = None,
) -> None:
    """End tokens, certificates, passkeys or sessions of a client. The client keeps its key.

    Open requests that use them end within a second.

    Example: `meshswarm client logout anna`
    """

    async def ended(client: Client) -> list[tuple[str, str]]:
        return await end(client, await _member_id(client, name), ids or ())

    options = options_of(ctx, output)
    show(options, effects(ask(options, ended)))


def _lifetime_ms(expires: str) -> int | None:
    if expires == "never":
        return None
    return round(1_000 * spec_edits.parsed(parse_text.duration, expires, "--expires"))


async def _member_id(client: Client, name: str) -> NodeId:
    for member in (await client.read(Table.MEMBERS)).members.values():
        if member.name == name and member.role is MemberRole.CLIENT and not member.is_removed:
            return member.id
    raise NotFound(f"there is no client {name}", hint=f"meshswarm client add {name} --role view")
