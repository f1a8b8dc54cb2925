"""Read and change DNS records with octoDNS. This program reads a `Look` and writes a `DnsReport`.

The library is an extra, and is imported only here, in a child process. It gets plans with single
records, so it never writes back the rest of a zone.
"""

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager
from ipaddress import ip_address
from typing import Any

from attrs import evolve, field, frozen

from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.decide.dns import (
    DnsGoal,
    aliases_of,
    delegation_of,
    hidden_by,
    judged,
    owner_of,
)
from meshswarm.formats import codec
from meshswarm.formats.wording import plain_line
from meshswarm.model.entry import DNS_PROVIDERS, DNS_TTL_S, DnsReport, DnsSettings, DomainRecords

MAX_ERROR = 300

PAGE = 5_000
"""How many records one call to Cloudflare reads."""

COPIED = "meshswarm-has-copied="
"""Begins a value of a challenge's record that names the wildcard which was copied for it."""

_READ = ("A", "AAAA", "CNAME", "MX", "TXT")
"""Of other types of records, only the names matter."""


@frozen(kw_only=True)
class Look:
    """The input of the program."""

    goal: DnsGoal
    token: bytes = field(repr=False)
    writes: bool
    former: tuple[str, ...] = ()
    """`DnsReport.own` of the last look."""


class _Zones:
    """The records of the zones that could be read. `errors` says what has failed."""

    def __init__(self, dns: DnsSettings, token: bytes) -> None:
        self._dns, self._token = dns, token.decode(errors="replace").strip()
        self._providers: dict[str, Any] = {}
        self._rows: dict[str, list[Any]] = {}
        """The records of each name, in the provider's own form."""
        self._sets: dict[tuple[str, str], Any] = {}
        self.records: dict[str, dict[str, tuple[str, ...]]] = {}
        self.errors: dict[str, str] = {}
        self._limited = ""
        """The error with which the provider has asked for a pause. No further call is made."""
        for name in dns.zones:
            with self._noting(name):
                self._read(name)

    def _read(self, name: str) -> None:
        self._refuse_if_limited()
        provider, sets = _provider(self._dns, self._token), dict[tuple[str, str], list[Any]]()
        if self._dns.provider != "cloudflare":
            for row in provider.zone_records(_zone(name), target=True):
                sets.setdefault((row.name.rstrip(".").lower(), row._type), []).append(row)
        elif f"{name}." in provider.list_zones():
            for row in provider.zone_records(_zone(name)):
                sets.setdefault((row["name"].lower(), row["type"]), []).append(row)
        else:  # the library would create it
            raise MeshswarmError("the token has no access to such a zone")
        self._providers[name] = provider
        for (owner, kind), rows in sets.items():
            if self._dns.zone_of(owner) == name:
                record = _parsed(provider, name, rows) if kind in _READ else None
                self._sets[owner, kind] = record
                self._rows.setdefault(owner, []).extend(rows if record else ())
                self.records.setdefault(owner, {})[kind] = _values(record, kind) if record else ()

    def put(self, name: str, wanted: Mapping[str, Collection[str]]) -> bool:
        """Give the name these values for each type, and a short TTL. Return whether that worked."""
        return self._apply(
            name, lambda zone: [self._change(zone, name, *x) for x in wanted.items()]
        )

    def copy(self, source: str, name: str) -> bool:
        """Give a name without records those of `source`. Return whether that worked."""

        def changes(zone: Any) -> Iterator[Any]:
            from octodns.record import Create, Record

            for kind in self.records[source]:
                if old := self._sets[source, kind]:
                    data = {**old.data, "type": kind, "ttl": DNS_TTL_S, "octodns": old.octodns}
                    yield Create(
                        Record.new(zone, zone.hostname_from_fqdn(name), data, lenient=True)
                    )

        return self._apply(name, changes)

    def _apply(self, name: str, changes_in: Callable[[Any], Iterable[Any]]) -> bool:
        with self._noting(zone_name := self._dns.zone_of(name)):
            from octodns.provider.plan import Plan

            provider, zone = self._providers[zone_name], _zone(zone_name)
            if changes := list(filter(None, changes_in(zone))):
                self._refuse_if_limited()
                _show_only(provider, self._rows.get(name, []))
                provider.apply(Plan(zone, zone, changes, exists=True))
            return True
        return False

    def _refuse_if_limited(self) -> None:
        if self._limited:
            raise MeshswarmError(self._limited)

    def _change(self, zone: Any, name: str, kind: str, values: Collection[str]) -> Any:
        from octodns.record import Create, Delete, Record, Update

        old, rows = self._sets.get((name, kind)), self._rows.get(name, ())
        # One proxied record makes its whole name proxied, but the library reads only the first.
        is_proxied = self._dns.provider == "cloudflare" and any(x.get("proxied") for x in rows)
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
            if type(error).__name__ == "CloudflareRateLimitError":
                self._limited = said


def _zone(name: str) -> Any:
    from octodns.zone import Zone

    return Zone(f"{name}.", [])


def _show_only(provider: Any, rows: list[Any]) -> None:
    """Let the provider take these records for the whole zone. It would read the zone anew for each
    plan, which soon exceeds Cloudflare's 1,200 calls in five minutes."""
    provider.zone_records = lambda *_, **__: rows


def _parsed(provider: Any, zone_name: str, rows: list[Any]) -> Any:
    """Return the library's record for the rows of one name and type; None if it refuses them."""
    _show_only(provider, rows)
    try:
        provider.populate(zone := _zone(zone_name), target=True, lenient=True)
    except Exception:  # noqa: BLE001 -- a foreign record must not end the failover of its zone
        return None
    return next(iter(zone.records))


def _cloudflare(**options: Any) -> Any:
    from octodns_cloudflare import CloudflareProvider

    class Sparing(CloudflareProvider):  # type: ignore[misc]
        """Does not write unchanged records again, as the library does at each update."""

        def _try_request(self, method: str, path: str, **more: Any) -> Any:
            for row in self.zone_records() if method == "PUT" else ():
                if path.endswith(f"/{row['id']}") and more["data"].items() <= row.items():
                    return None
            return super()._try_request(method, path, **more)

    fixed = {"pagerules": False, "retry_count": 0, "min_ttl": DNS_TTL_S}
    return Sparing("dns", records_per_page=PAGE, **options, **fixed)


def _provider(dns: DnsSettings, token: str) -> Any:
    # An error about a malformed header would quote the token in another form.
    if not (token and token.isascii() and token.isprintable()) or set(token) & set(" \\'\""):
        raise MeshswarmError(f"the secret {dns.secret} must have the token, and nothing else")
    options = {**DNS_PROVIDERS[dns.provider], **dns.options}
    if dns.provider == "cloudflare":
        return _cloudflare(token=token, **options)
    from octodns_bind import Rfc2136Provider

    return Rfc2136Provider("dns", key_secret=token, **options)


def _values(record: Any, kind: str) -> tuple[str, ...]:
    if kind == "CNAME":
        return (str(record.value).rstrip(".").lower(),)
    if kind == "MX":
        return tuple(str(value.exchange).rstrip(".").lower() for value in record.values)
    if kind in ("A", "AAAA"):
        return tuple(str(ip_address(str(value))) for value in record.values)
    return tuple(map(str, record.values))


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
    in_use = {x for records in domains for x in records.addresses}
    return DnsReport(
        domains=tuple(domains),
        error="; ".join(dict.fromkeys(zones.errors.values())),
        own=tuple(sorted(goal.own | {x for x in look.former if unread or x in in_use})),
    )


def set_challenge(
    dns: DnsSettings, token: bytes, name: str, value: str, *, is_present: bool
) -> None:
    """Add or remove one value of a TXT record, behind its CNAME if it has one of its own.

    A record hides the names above it from a wildcard (RFC 4592). So these names have copies of the
    wildcard's records for as long as the challenge is there.

    :raises MeshswarmError: if the provider fails.
    """
    zones = _Zones(dns, token)
    if name in zones.records:
        *_, name = aliases_of(name, zones.records)
    if not (zone := dns.zone_of(name)):
        raise MeshswarmError(f"the challenge's CNAME leads to {name}, which is in another zone")
    if delegated := delegation_of(name, zones.records, zone):
        raise MeshswarmError(f"an NS record leaves {delegated} to other name servers")
    change = _add_challenge if is_present else _remove_challenge
    if zone in zones.errors or not change(zones, name, value):
        raise MeshswarmError(zones.errors[zone])


def _add_challenge(zones: _Zones, name: str, value: str) -> bool:
    values, parent = {*zones.records.get(name, {}).get("TXT", ()), value}, name.partition(".")[2]
    if (wildcard := owner_of(parent, zones.records)) != parent:
        values.add(COPIED + wildcard)
        if not all(zones.copy(wildcard, hidden) for hidden in hidden_by(name, wildcard)):
            return False
    return zones.put(name, {"TXT": sorted(values)})


def _remove_challenge(zones: _Zones, name: str, value: str) -> bool:
    values = zones.records.get(name, {}).get("TXT", ())
    wildcard = next((x.removeprefix(COPIED) for x in values if x.startswith(COPIED)), "")
    if not wildcard:
        return zones.put(name, {"TXT": [other for other in values if other != value]})
    # The values of earlier orders go too, or they would hide the names. A changed copy stays.
    source = {kind: set(some) for kind, some in zones.records.get(wildcard, {}).items() if some}
    copies = [
        hidden
        for hidden in hidden_by(name, wildcard)
        if source == {kind: set(some) for kind, some in zones.records.get(hidden, {}).items()}
    ]
    empty = dict.fromkeys(source, ())
    return zones.put(name, {"TXT": ()}) and all(zones.put(copy, empty) for copy in copies)


if __name__ == "__main__":
    sys.stdout.buffer.write(codec.encode(report_of(codec.decode(sys.stdin.buffer.read(), Look))))
