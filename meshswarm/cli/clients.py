"""`meshswarm client`: let people and programs use the cluster, and take that back."""

from functools import partial
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.actions.clients import add_client, present_clients, revoke_clients
from meshswarm.cli.contexts.connection import ask, cluster_used
from meshswarm.cli.terminal import whole_file
from meshswarm.cli.terminal.complete import complete_client, complete_stack
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show, show_result
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.compose.attributes import parse_text
from meshswarm.contexts.line import PortableContext, line_of
from meshswarm.contexts.named import context_text
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats.wording import age
from meshswarm.ids import NodeId
from meshswarm.mesh import keys
from meshswarm.model.access import Access, AccessRole, check_role
from meshswarm.model.credential import INVITATION_MS, Credential
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.powers import GRANTS
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import instant
from meshswarm.settings import ClientRow
from meshswarm.store.handlers.credentials import holder_of
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.clients import end, id_of, new_certificate, new_token
lazy from meshswarm.actions.dashboard import dashboard_url
lazy from meshswarm.actions.dashboard import invite as new_invitation
lazy from meshswarm.cli.services.update import spec_edits

# --- logins over HTTP: `invite`, `token`, `certificate`, `credentials` and `logout` ---------------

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
    """Print a link with which a client creates a passkey for the dashboard.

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
    """List tokens, certificates, passkeys, links and browser sessions.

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


# --- clients and their keys -----------------------------------------------------------------------

app = typer.Typer(no_args_is_help=True, help="Manage who may use the cluster.")


Role = Annotated[
    AccessRole | None,
    typer.Option(
        "--role",
        help="`admin` may do everything, and `deploy` may change services and what belongs to "
        "them. `view` may read services, configs and logs, but no secrets, values of variables "
        "or mounted files of projects. Required unless you give --stack.",
    ),
]
Stacks = Annotated[
    list[str] | None,
    typer.Option(
        "--stack",
        metavar="STACK",
        help="Let the client read and change only this stack, with the role `deploy`. Repeat "
        "the option for several.",
        autocompletion=complete_stack,
    ),
]
Powers = Annotated[
    list[str] | None,
    typer.Option(
        "--allow",
        metavar="POWER",
        help="With --stack, grant the client this power over hosts, with which it can reach "
        f"other stacks too: {', '.join(GRANTS)}. Repeat the option for several.",
    ),
]
PublicKey = Annotated[
    str | None,
    typer.Option(
        "--key",
        metavar="PUBLIC_KEY",
        help="The public key that `meshswarm client key` printed for the client. With the key "
        "of a present client, change what it may do.",
        show_default="make a key",
    ),
]
Invite = Annotated[
    bool,
    typer.Option(
        "--invite",
        help="Print a link to the dashboard instead, as `meshswarm client invite` does. "
        "Without --key, the client can use only the dashboard.",
    ),
]
HideOthers = Annotated[
    bool,
    typer.Option("--hide-others", help="Has no effect: --stack hides them anyway.", hidden=True),
]


@app.command("add")
def add(
    ctx: typer.Context,
    name: Annotated[
        str,
        typer.Argument(
            metavar="NAME", help="The name of the client, which `meshswarm cluster log` shows."
        ),
    ],
    role: Role = None,
    stacks: Stacks = None,
    powers: Powers = None,
    key: PublicKey = None,
    is_invited: Invite = False,
    output: Output = None,
    hide_others: HideOthers = False,
) -> None:
    """Add a client, and print the command that gives it access.

    On the client's machine, run that command, or paste it into `meshswarm context add -`, which
    hides it from other users. The line in it is a secret, which is kept nowhere else.

    With --key, there is no secret to print: the output is the client's `client.toml`. If the
    rights of a present client change, the command only says how.

    Example: `meshswarm client add anna --role deploy --stack shop`
    """
    options = options_of(ctx, output)
    if role is None and not stacks:
        raise typer.BadParameter(
            "give the client a role (view, deploy or admin), or limit it with --stack STACK",
            param_hint="--role",
        )
    if (powers or hide_others) and not stacks:
        option = "--allow" if powers else "--hide-others"
        raise typer.BadParameter("it needs --stack", param_hint=option)
    _check(name, key)
    pair = keys.generate() if key is None else None
    public_key = pair.public if pair is not None else (key or "").encode()
    role = role or AccessRole.DEPLOY
    put = partial(add_client, role=role, stacks=stacks or [], powers=powers or [])
    if is_invited:
        ask(options, dashboard_url)  # without an address, no client is added
        ask(options, lambda client: put(client, name, public_key))
        invite(ctx, name, output)
        return
    cluster = cluster_used(options)
    added = ask(options, lambda client: put(client, name, public_key))
    managers = added.managers
    if pair is None:
        text = context_text(cluster, name, "client.key", managers)
        document = {"context": text, "command": None}
        if added.before and (changes := _changes(added.before, added.access)):
            say(f"changed {name}, whose key and context stay valid: {changes}")
            show_result(options, document)
        else:
            say(f"{name} may use the cluster with this client.toml, in the folder of client.key:")
            show_result(options, document, text.removesuffix("\n"))
        return

    whole = PortableContext(cluster=cluster, client=name, keys=pair, managers=tuple(managers))
    say(f"Run `meshswarm context add -` where {name} uses the cluster, and paste the line below.")
    say("It is a secret, and is not shown again:")
    command = f"meshswarm context add {line_of(whole)}"
    show_result(options, {"context": line_of(whole), "command": command}, command)


def _changes(before: Access, after: Access) -> str:
    """Return the rights that differ, such as `powers none -> bind`; empty if none do."""
    old, new = _rights(before), _rights(after)
    return "; ".join(f"{key} {old[key]} -> {new[key]}" for key in old if old[key] != new[key])


def _rights(access: Access) -> dict[str, str]:
    has_all = access.role is not AccessRole.VIEW and not access.stacks
    return {
        "role": access.role.value,
        "stacks": ", ".join(sorted(access.stacks)) or "all",
        "powers": "all" if has_all else ", ".join(sorted(access.powers)) or "none",
    }


def _check(name: str, key: str | None) -> None:
    """Raise a usage error if the name or the key is not valid."""
    try:
        ClientRow(name=name, public_key=b"0" * 40)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint="NAME") from error
    try:
        ClientRow(name=name, public_key=(key or "0" * 40).encode())
    except ValueError as error:
        raise typer.BadParameter(
            "it must be the 40 characters that `meshswarm client key` prints, in single quotes",
            param_hint="--key",
        ) from error


@app.command("key")
def key_(
    file: Annotated[
        Path,
        typer.Argument(metavar="FILE", help="The new key file.", show_default="client.key"),
    ] = Path("client.key"),
    output: Output = None,
    ctx: typer.Context = None,  # type: ignore[assignment]  # programs call this without one
) -> None:
    """Make a key for yourself, and print its public half.

    Give that half to an admin of the cluster, and keep the secret half for yourself. The admin runs
    `meshswarm client add NAME --role view --key PUBLIC_KEY`, which prints the `client.toml` that
    belongs beside the key file.

    Example: `meshswarm client key ~/.config/meshswarm/client.key`
    """
    pair = keys.generate()
    keys.save(pair, file)
    say("An admin lets you in with: meshswarm client add NAME --role ROLE --key 'PUBLIC_KEY'")
    public = pair.public.decode()
    if hasattr(ctx, "obj"):
        show_result(options_of(ctx, output), {"public_key": public}, public)
    else:
        print(public)


@app.command("ls")
def ls(
    ctx: typer.Context, filters: Filters = None, watch: Watch = False, output: Output = None
) -> None:
    """List the clients that may use the cluster.

    Example: `meshswarm client ls --filter role=admin`
    """
    columns = (
        Column("NAME", "name", is_kept=True),
        Column("ROLE", "role", is_kept=True),
        Column("STACKS", lambda row: row["stacks"] or "all"),
        Column("POWERS", _powers),
        Column("AGE", "age"),
        Column("PUBLIC KEY", "public_key", is_wide=True),
    )

    async def make(client: Client, view: View) -> Listing:
        now = now_ms()
        rows = [client_row(member, now) for member in present_clients(view).values()]
        return Listing(columns=columns, rows=rows, if_empty="the cluster has no clients")

    show_list(options_of(ctx, output), (Table.MEMBERS,), make, filters=filters, watch=watch)


def _powers(row: Row) -> object:
    return "all" if row["role"] != AccessRole.VIEW.value and not row["stacks"] else row["powers"]


def client_row(member: Member, now_ms: int) -> Row:
    """Return a client for programs."""
    return {
        "name": member.name,
        "id": member.id,
        "role": member.access.role.value,
        "stacks": list(member.access.stacks),
        "hides_others": bool(member.access.stacks),
        "powers": list(member.access.powers),
        "public_key": member.public_key.decode(),
        "created_at": instant(member.since_ms),
        "age": age(member.since_ms, now_ms),
    }


@app.command("revoke")
def revoke(
    ctx: typer.Context,
    names: Annotated[
        list[str],
        typer.Argument(
            metavar="NAME...", help="The names of the clients.", autocompletion=complete_client
        ),
    ],
    output: Output = None,
) -> None:
    """Take access back from clients. Their open connections end within a second.

    Their keys can never be used again. A client can be added again with a new key.

    Example: `meshswarm client revoke anna`
    """
    options = options_of(ctx, output)
    show(options, effects(ask(options, lambda client: revoke_clients(client, names))))


app.command("invite")(invite)
app.command("token")(token)
app.command("certificate")(certificate)
app.command("credentials")(credentials)
app.command("logout")(logout)
