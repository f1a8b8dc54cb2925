"""Read and change DNS records with octoDNS. This program reads a `Look` and writes a `DnsReport`.

The library is an extra, and is imported only here, in a child process. It gets plans with single
records, so it never writes back the rest of a zone.
"""

import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Any

from attrs import evolve, field, frozen

from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.decide.dns import Goal, aliases_of, judged
from meshswarm.formats import codec
from meshswarm.formats.plain_text import plain_line
from meshswarm.model.entry import DNS_PROVIDERS, DNS_TTL_S, DnsReport, DnsSettings, DomainRecords

MAX_ERROR = 300


@frozen(kw_only=True)
class Look:
    """The input of the program."""

    goal: Goal
    token: bytes = field(repr=False)
    writes: bool
    former: tuple[str, ...] = ()
    """`DnsReport.own` of the last look."""


class _Zones:
    """The records of the zones that could be read. `errors` says what has failed."""

    def __init__(self, dns: DnsSettings, token: bytes) -> None:
        self._dns, self._token = dns, token.decode(errors="replace").strip()
        self._zones: dict[str, tuple[Any, Any]] = {}
        self._sets: dict[tuple[str, str], Any] = {}
        self.records: dict[str, dict[str, tuple[str, ...]]] = {}
        self._proxied: set[str] = set()
        self.errors: dict[str, str] = {}
        for name in dns.zones:
            with self._noting(name):
                self._read(name)

    def _read(self, name: str) -> None:
        from octodns.zone import Zone

        provider, zone = _provider(self._dns, self._token), Zone(f"{name}.", [])
        if self._dns.provider == "cloudflare":
            if zone.name not in provider.list_zones():  # the library would create it
                raise MeshswarmError("the token has no access to such a zone")
            # One proxied record makes its whole name proxied, but the library reads only the first.
            self._proxied |= {x["name"] for x in provider.zone_records(zone) if x.get("proxied")}
        provider.populate(zone, target=True, lenient=True)
        self._zones[name] = provider, zone
        for record in zone.records:
            owner, kind = record.fqdn.rstrip(".").lower(), record._type
            if self._dns.zone_of(owner) == name:
                kind = "CNAME" if kind == "ALIAS" else kind
                self._sets[owner, kind] = record
                self.records.setdefault(owner, {})[kind] = _values(record, kind)

    def put(self, name: str, wanted: Mapping[str, Collection[str]]) -> bool:
        """Give the name these values for each type, and a short TTL. Return whether that worked."""
        with self._noting(zone_name := self._dns.zone_of(name)):
            from octodns.provider.plan import Plan

            provider, zone = self._zones[zone_name]
            found = (self._change(zone, name, kind, values) for kind, values in wanted.items())
            if changes := [one for one in found if one]:
                provider.apply(Plan(zone, zone, changes, exists=True))
            return True
        return False

    def _change(self, zone: Any, name: str, kind: str, values: Collection[str]) -> Any:
        from octodns.record import Create, Delete, Record, Update

        old, is_proxied = self._sets.get((name, kind)), name in self._proxied
        if not values:
            return Delete(old) if old else None
        has_ttl = old and (old.ttl <= DNS_TTL_S or is_proxied)  # a proxied name has no TTL
        if has_ttl and set(values) == set(self.records[name][kind]):
            return None
        extras = old.octodns.get("cloudflare", {}) if old else {}  # such as a comment
        extras = {**extras, "proxied": is_proxied, "auto-ttl": False}
        data = {"type": kind, "ttl": DNS_TTL_S, "values": list(values)}
        data["octodns"] = {"cloudflare": extras}
        new = Record.new(zone, zone.hostname_from_fqdn(name), data, lenient=True)
        return Update(old, new) if old else Create(new)

    @contextmanager
    def _noting(self, zone: str) -> Iterator[None]:
        """Note a failure in words that all clients may read."""
        try:
            yield
        except ImportError as error:
            self.errors[zone] = f"the manager lacks {error.name}: install meshswarm[dns] there"
        except Exception as error:  # noqa: BLE001 -- the providers have no common error
            cause: BaseException = error
            while isinstance(error, OSError) and cause.__context__ is not None:
                cause = cause.__context__  # requests wraps the reason in the names of objects
            said = (str(cause) or type(cause).__name__).replace(self._token or "...", "...")
            self.errors.setdefault(zone, f"{zone}: {plain_line(said):.{MAX_ERROR}}")


def _provider(dns: DnsSettings, token: str) -> Any:
    # An error about a malformed header would quote the token in another form.
    if not (token and token.isascii() and token.isprintable()) or set(token) & set(" \\'\""):
        raise MeshswarmError(f"the secret {dns.secret} must have the token, and nothing else")
    options = {**DNS_PROVIDERS[dns.provider], **dns.options}
    if dns.provider == "cloudflare":
        from octodns_cloudflare import CloudflareProvider

        fixed = {"pagerules": False, "retry_count": 0, "min_ttl": DNS_TTL_S}
        return CloudflareProvider("dns", token=token, **options, **fixed)
    from octodns_bind import Rfc2136Provider

    return Rfc2136Provider("dns", key_secret=token, **options)


def _values(record: Any, kind: str) -> tuple[str, ...]:
    if kind == "CNAME":
        return (str(record.value).rstrip(".").lower(),)
    if kind == "MX":
        return tuple(str(one.exchange).rstrip(".").lower() for one in record.values)
    if kind in ("A", "AAAA"):
        return tuple(str(ip_address(str(one))) for one in record.values)
    return tuple(map(str, record.values)) if kind == "TXT" else ()


def report_of(look: Look) -> DnsReport:
    """Compare the records with the goal, and change them unless this is a preview."""
    goal, zones = look.goal, _Zones(look.goal.dns, look.token)
    unread, written = set(zones.errors), dict[str, bool]()
    domains = []
    for name in goal.domains:
        one = judged(name, zones.records, goal, look.former)
        if unread & {goal.dns.zone_of(x) for x in aliases_of(name, zones.records)}:
            one = DomainRecords(name=name, obstacle="its zone cannot be read")
        is_ours = not one.obstacle or one.wanted != one.addresses
        if look.writes and is_ours and one.record not in written:
            by_type = {"A": [x for x in one.wanted if ":" not in x]}
            by_type["AAAA"] = [x for x in one.wanted if ":" in x]
            written[one.record] = zones.put(one.record, by_type)
        if is_ours and written.get(one.record):
            one = evolve(one, addresses=one.wanted)
        domains.append(one)
    in_use = {x for one in domains for x in one.addresses}
    return DnsReport(
        domains=tuple(domains),
        error="; ".join(dict.fromkeys(zones.errors.values())),
        own=tuple(sorted(goal.own | {x for x in look.former if unread or x in in_use})),
    )


def set_challenge(
    dns: DnsSettings, token: bytes, name: str, value: str, *, is_present: bool
) -> None:
    """Add or remove one value of a TXT record, behind its CNAME if it has one of its own.

    :raises MeshswarmError: if the provider fails.
    """
    zones = _Zones(dns, token)
    if name in zones.records:
        *_, name = aliases_of(name, zones.records)
    if not (zone := dns.zone_of(name)):
        raise MeshswarmError(f"the challenge's CNAME leads to {name}, which is in another zone")
    others = [one for one in zones.records.get(name, {}).get("TXT", ()) if one != value]
    if not zones.put(name, {"TXT": [*others, value] if is_present else others}):
        raise MeshswarmError(zones.errors[zone])


if __name__ == "__main__":
    sys.stdout.buffer.write(codec.encode(report_of(codec.decode(sys.stdin.buffer.read(), Look))))
