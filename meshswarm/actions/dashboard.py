"""Give the dashboard an address at the entry, and invite people to it."""

import asyncio
import secrets
from contextlib import aclosing, suppress

from attrs import evolve

from meshswarm.actions.checks.routes import NOT_ENABLED
from meshswarm.actions.events import Accepted, Tell, info, warning
from meshswarm.client import Client
from meshswarm.cluster.clients.http_access import PUT
from meshswarm.entry.routing import route, sources_of, wanted_names
from meshswarm.entry.rules import host_name, wildcard_over
from meshswarm.entry.services import hosts_of, owner_of, served_labels
from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.features.entry.decide.orders import obstacle_to
from meshswarm.formats import codec
from meshswarm.formats.text_codes import GONE
from meshswarm.ids import NodeId
from meshswarm.mesh.peers import Lane
from meshswarm.model.credential import INVITATION_PATH, CredentialKind, public_digest
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.store.lookups.backups import RESUME, is_held
from meshswarm.store.topics.credentials import PutCredential
from meshswarm.store.topics.entry import PublishDashboard, RenewCertificate
from meshswarm.store.versions import is_earlier
from meshswarm.store.view import Table, View

TABLES = (Table.NODES, Table.SERVICES, Table.HTTP_ENTRIES, Table.BACKUP_PLANS, Table.CERTIFICATES)

CERTIFICATE_S = 150.0
"""How long `publish` waits for the first certificate."""

_GOES_ON = "the address is stored, and the leader goes on trying; see `meshswarm entry ls`"


async def publish(client: Client, host: str, tell: Tell) -> None:
    """Let the entry serve the dashboard at this host name, and wait for its certificate."""
    view, host = await client.read(*TABLES), host_name(host)
    former = _entry_settings(view)
    check_host(view, host)
    tell(Accepted((await client.propose(PublishDashboard(host=host))).effects))
    settings = evolve(former, dashboard=host)
    if former.dashboard not in ("", host):
        tell(warning(f"the passkeys for {former.dashboard} do not work here: invite people again"))
    wanted = wanted_names(route(sources_of(view.services.values())), settings)
    name = host if host in wanted else wildcard_over(host)
    if not _has_certificate(view, host):
        if why := obstacle_to(name, settings):
            tell(warning(f"browsers allow passkeys only with a trusted certificate, but {why}"))
        else:
            tell(info(f"waiting for the certificate of {name}"))
            await _await_certificate(client, host, name, view)
    tell(
        info(
            f"the dashboard is at {settings.dashboard_url}; to let somebody in: "
            "meshswarm client add NAME --role view --invite"
        )
    )


async def unpublish(client: Client, tell: Tell) -> None:
    """Take the dashboard's address away, and end the sessions there. Passkeys are kept."""
    tell(Accepted((await client.propose(PublishDashboard(host=""))).effects))


async def dashboard_url(client: Client) -> str:
    """Return the dashboard's address. Raises `Conflict` if the entry does not serve it."""
    if url := _entry_settings(await client.read(*TABLES)).dashboard_url:
        return url
    raise Conflict("the dashboard has no address", hint="meshswarm dashboard --publish HOST")


async def invite(client: Client, member_id: NodeId) -> str:
    """Return a link that registers one passkey of this member. It replaces an unused one."""
    url, secret = await dashboard_url(client), secrets.token_urlsafe(24)
    kind = CredentialKind.INVITATION
    digest = public_digest(kind, secret.encode())
    command = PutCredential(member_id=member_id, kind=kind, digest=digest)
    await client.call(Lane.DATA, PUT, codec.unstructure(command))
    return f"{url}{INVITATION_PATH}#{secret}"


def _entry_settings(view: View) -> EntrySettings:
    if ENTRY not in view.service_ids or ENTRY not in view.http_entries:
        raise Conflict(NOT_ENABLED)
    if is_held(view):
        raise Conflict(f"this restored cluster is on hold; {RESUME}")
    return view.http_entries[ENTRY].settings


def check_host(view: View, host: str) -> None:
    """Raise `Conflict` if a service has the host name, or a node could not serve the dashboard."""
    for spec in (service.spec for service in view.sorted_services()):
        if host in hosts_of(served_labels(spec)):
            hint = "give the dashboard a host name of its own"
            raise Conflict(f"host {host} belongs to {owner_of(spec)}", hint=hint)
    for node in filter(is_earlier, view.sorted_nodes()):
        if node.message != GONE:
            raise Conflict(
                f"{node.name} still runs meshswarm {node.description.meshswarm_version}, which "
                "cannot serve the dashboard at an address",
                hint="meshswarm cluster upgrade",
            )


def _has_certificate(view: View, host: str) -> bool:
    names = {host, wildcard_over(host)}
    return any(row.issued and names & {row.name, *row.names} for row in view.certificates.values())


async def _await_certificate(client: Client, host: str, name: str, before: View) -> None:
    """Return once the host has a certificate. Raises an error if the order of `name` fails."""
    failures = 0
    if (row := before.certificates.get(name)) is not None and row.failures:
        failures = row.failures
        await client.propose(RenewCertificate(name=name))  # its next order may be a day away
    with suppress(TimeoutError):
        async with asyncio.timeout(CERTIFICATE_S), aclosing(client.watch(*TABLES)) as views:
            async for view in views:
                if _has_certificate(view, host):
                    return
                if (row := view.certificates.get(name)) and row.failures > failures:
                    raise MeshswarmError(f"{name} has no certificate: {row.error}", hint=_GOES_ON)
    raise Unavailable(f"{name} has no certificate after {CERTIFICATE_S:g} s", hint=_GOES_ON)
