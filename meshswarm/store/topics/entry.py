"""Define the commands about the HTTP entry and its certificates."""

from attrs import frozen

from meshswarm.ids import Version
from meshswarm.model.entry import (
    AcmeAccount,
    AddressMove,
    Certificate,
    DnsReport,
    DnsSettings,
    EntrySettings,
)


@frozen(kw_only=True)
class ConfigureEntry:
    """Replace the entry's settings. If they differ, failed orders are repeated at once."""

    settings: EntrySettings


@frozen(kw_only=True)
class ConfigureDns:
    """Set the entry's DNS provider, or remove it."""

    dns: DnsSettings | None


@frozen(kw_only=True)
class PublishDashboard:
    """Set the dashboard's host name, or remove it. That ends the logins at the former one."""

    host: str


@frozen(kw_only=True)
class PutDnsReport:
    """Record a look at the DNS provider, if the cluster still has the settings `dns`."""

    report: DnsReport
    dns: DnsSettings


@frozen(kw_only=True)
class RenewCertificate:
    """Ask the leader to order this certificate now."""

    name: str


@frozen(kw_only=True)
class PutAcmeAccount:
    """Store the cluster's account, unless it has one."""

    account: AcmeAccount


@frozen(kw_only=True)
class PutCertificate:
    """Write a certificate's row, if it is still at `certificate.version`; 0 for a new row."""

    certificate: Certificate


@frozen(kw_only=True)
class ForgetCertificate:
    """Delete a certificate's row."""

    name: str


@frozen(kw_only=True)
class PutAddressMove:
    """Record a call of the address command, if the entry's row is still at `version`."""

    move: AddressMove
    version: Version


EntryCommand = (
    ConfigureEntry
    | ConfigureDns
    | PublishDashboard
    | PutDnsReport
    | RenewCertificate
    | PutAcmeAccount
    | PutCertificate
    | ForgetCertificate
    | PutAddressMove
)
