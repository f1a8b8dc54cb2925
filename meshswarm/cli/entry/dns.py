"""`meshswarm entry dns`: let DNS records follow the nodes that can serve."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.entry_dns import follow, preview, remove_provider
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.entry.overview import DOMAIN_COLUMNS, domain_row
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Listing, show
from meshswarm.entry.rules import host_name
from meshswarm.model.entry import DNS_TTL_S

Provider = Annotated[str | None, typer.Option(metavar="NAME", help="Either cloudflare or rfc2136.")]
Secret = Annotated[
    str | None, typer.Option(metavar="NAME", help="The secret that has the provider's token.")
]
Zones = Annotated[
    list[str] | None,
    typer.Option(
        "--zone",
        metavar="ZONE",
        help="A DNS zone at the provider, such as example.org. Repeat the option for more.",
    ),
]
Settings = Annotated[
    list[str] | None,
    typer.Option(metavar="KEY=VALUE", help="A setting of the provider. All clients can read it."),
]
Wait = Annotated[
    int | None,
    typer.Option(
        metavar="SECONDS",
        min=0,
        max=600,
        help="How long to wait for a challenge's record to reach all name servers.",
    ),
]
Off = Annotated[bool, typer.Option("--off", help="Remove the provider, and leave the records.")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show what would change.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Make the changes without asking.")]


def dns(
    ctx: typer.Context,
    provider: Provider = None,
    secret: Secret = None,
    zones: Zones = None,
    option: Settings = None,
    challenge_wait: Wait = None,
    off: Off = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    output: Output = None,
) -> None:
    """Keep the DNS records of your domains on the nodes that can serve.

    The provider also answers DNS challenges. The command shows the first changes, and asks before
    it makes them. Options that you leave out keep their values.

    Example: `meshswarm entry dns --provider cloudflare --secret cloudflare --zone example.org`
    """
    options = options_of(ctx, output)
    given = {
        "provider": provider,
        "secret": secret,
        "zones": tuple(sorted(set(map(host_name, zones)))) if zones else None,
        "options": dict(text.partition("=")[::2] for text in option if text) if option else None,
        "challenge_wait_s": challenge_wait,
    }
    changes = {key: value for key, value in given.items() if value is not None}
    if off:
        if changes or dry_run:
            raise typer.BadParameter("--off takes no other option")
        ask(options, remove_provider)
        say("the entry has no DNS provider; the records stay as they are")
        return
    settings, report = ask(options, partial(preview, changes=changes))
    if not dry_run:
        zones_there = ", ".join(settings.zones)
        say(f"{settings.provider} has {zones_there}; the secret {settings.secret} has its token")
        for row in map(domain_row, report.domains):
            name, record = row["domain"], row["record"]
            if record not in (None, name):
                name = f"{name} (the record {record}, which also answers for other names)"
            say(f"{name}: {row['message'] or 'its addresses stay'}")
        said = f"the leader will change records that lead to nodes, with a TTL of {DNS_TTL_S} s"
        confirm(said, "Go on?", yes=yes)
        report = ask(options, partial(follow, dns=settings))
    show(options, Listing(columns=DOMAIN_COLUMNS, rows=list(map(domain_row, report.domains))))
