"""Find the certificates that cannot be obtained or renewed, or that expire soon, the
middlewares that have no effect, and a DNS provider that fails."""

from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import groupby

from meshswarm.entry.routing import route, sources_of, unused_middlewares, wanted_names
from meshswarm.formats.wording import listed
from meshswarm.model.entry import ENTRY, Certificate
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.problem import Problem
from meshswarm.store.view import View

ORDER_FAILURES = 3
"""How many orders of a certificate must fail in a row. The third comes after 11 minutes."""

DNS_ALERT_MS = 300_000

LAST_PART, SOON_MS = 6, 30 * 86_400_000
"""A certificate expires soon in the last sixth of its life, but no earlier than its last month."""


def of_certificates(view: View, now_ms: int) -> Iterator[Problem]:
    """Yield the problems of the certificates that routes need."""
    entry = view.http_entries.get(ENTRY)
    stages = [(row, stage) for row in view.certificates.values() if (stage := _stage(row, now_ms))]
    if not stages or entry is None or ENTRY not in view.service_ids:
        return
    wanted = wanted_names(route(sources_of(view.services.values())), entry.settings)
    for row, stage in stages:
        if row.name in wanted:
            said = f"the certificate for {row.name} {stage}"
            if row.issued is not None:
                end = datetime.fromtimestamp(row.issued.not_after_ms // 1_000, UTC)
                said += f" (valid until {end:%Y-%m-%d %H:%M} UTC)"
            yield Problem(Code.CERTIFICATE, row.name, said, row.error, occurrence=stage)


def of_dns(view: View, now_ms: int) -> Iterator[Problem]:
    """Yield a problem if the DNS records would not follow the nodes."""
    entry = view.http_entries.get(ENTRY)
    if entry is None or (dns := entry.settings.dns) is None or ENTRY not in view.service_ids:
        return
    if why := entry.dns.error:
        said = f"the leader cannot update the DNS records at {dns.provider}"
        since_ms = entry.dns.failing_ms
        is_due = since_ms <= now_ms - DNS_ALERT_MS
        yield Problem(Code.DNS_FAILING, dns.provider, said, why, since_ms=since_ms, is_due=is_due)


def of_middlewares(view: View) -> Iterator[Problem]:
    """Yield a problem for each service with middlewares that no router uses."""
    sources = sources_of(view.services.values()) if ENTRY in view.service_ids else []
    for source, found in groupby(
        unused_middlewares(route(sources)), key=lambda middleware: middleware[0]
    ):
        names, app = [name for _, name in found], source.stack or source.name
        said = f"no router uses the middleware {listed(names)} of {source.name}"
        why = f"add the label traefik.http.routers.ROUTER.middlewares={','.join(names)}"
        code = Code.MIDDLEWARE_UNUSED
        yield Problem(code, source.name, said, more=(why,), services=(source.name,), app=app)


def _stage(row: Certificate, now_ms: int) -> str:
    """Return the trouble of a certificate in words; empty if it has none."""
    is_failing, issued = row.failures >= ORDER_FAILURES or (row.source and row.error), row.issued
    if issued is None:
        return ("cannot be used" if row.source else "cannot be obtained") if is_failing else ""
    left_ms = issued.not_after_ms - now_ms
    if left_ms < min(SOON_MS, (issued.not_after_ms - issued.not_before_ms) / LAST_PART):
        return "expires soon" if left_ms > 0 else "has expired"
    return ("cannot be replaced" if row.source else "cannot be renewed") if is_failing else ""
