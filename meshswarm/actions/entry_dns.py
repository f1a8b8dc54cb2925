"""Give the entry a DNS provider, after showing what the leader would change there."""

import asyncio
from contextlib import aclosing, suppress
from typing import Any

from attrs import evolve

from meshswarm.client import Client
from meshswarm.errors import Conflict, Invalid, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.mesh.peers import Lane
from meshswarm.model.entry import DNS_PREVIEW, DNS_PROVIDERS, ENTRY, DnsReport, DnsSettings
from meshswarm.store.lookups.backups import RESUME, is_held
from meshswarm.store.topics.entry import ConfigureDns
from meshswarm.store.view import Table

WAIT_S = 150.0


async def preview(client: Client, changes: dict[str, Any]) -> tuple[DnsSettings, DnsReport]:
    """Return the changed settings, and what the leader would do with them. Changes nothing."""
    view = await client.read(Table.HTTP_ENTRIES, Table.SERVICES, Table.BACKUP_PLANS)
    if ENTRY not in view.service_ids or ENTRY not in view.http_entries:
        raise Conflict("the entry is not enabled", hint="meshswarm entry enable")
    if is_held(view):
        raise Conflict(f"this restored cluster is on hold; {RESUME}")
    dns = _changed(view.http_entries[ENTRY].settings.dns, changes)
    chunks = client.chunks(Lane.DATA, DNS_PREVIEW, lambda: codec.encode(dns), resume=False)
    data = b"".join([part async for chunk in chunks for part in chunk.payloads])
    return dns, _checked(codec.decode(data, DnsReport, lenient=True), "nothing was changed")


async def follow(client: Client, dns: DnsSettings) -> DnsReport:
    """Let the leader change the records, and return them after its first look."""
    hint = "the settings are stored, and the leader goes on trying; see `meshswarm entry ls`"
    await client.propose(ConfigureDns(dns=dns))
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S), aclosing(client.watch(Table.HTTP_ENTRIES)) as views:
            async for view in views:
                if (row := view.http_entries[ENTRY]).settings.dns == dns and row.dns.is_current:
                    return _checked(row.dns, hint)
    raise Unavailable(f"the leader has not read the records within {WAIT_S:g} s", hint=hint)


async def remove_provider(client: Client) -> None:
    """Stop following. The records stay as they are."""
    await client.propose(ConfigureDns(dns=None))


def _checked(report: DnsReport, hint: str) -> DnsReport:
    if report.error:
        raise MeshswarmError(f"cannot use the DNS provider: {report.error}", hint=hint)
    return report


def _changed(former: DnsSettings | None, changes: dict[str, Any]) -> DnsSettings:
    """Return checked settings. Another provider inherits nothing."""
    if former is None or changes.get("provider", former.provider) != former.provider:
        former = DnsSettings(provider="", secret="", zones=())
    dns = evolve(former, **changes)
    if not (dns.provider and dns.secret and dns.zones):
        raise Invalid("a new provider needs --provider, --secret and --zone")
    if (known := DNS_PROVIDERS.get(dns.provider)) is None:
        raise Invalid(f"the provider must be {listed(list(DNS_PROVIDERS), ' or ')}")
    if not dns.options.keys() <= known.keys():  # a wrong option may be a token, so none is quoted
        raise Invalid(f"{dns.provider} takes only these options: {', '.join(known)}")
    if missing := [key for key, value in {**known, **dns.options}.items() if not value]:
        raise Invalid(f"{dns.provider} needs --option {missing[0]}=VALUE")
    return dns
