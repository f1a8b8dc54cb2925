"""Make the rows of `registry ls`. Pure. The keys of rows are the JSON contract."""

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.cli.terminal.rows import instant
from meshswarm.formats.wording import age
from meshswarm.model.registry import RegistryLogin
from meshswarm.store.view import View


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
