"""Make the rows of `registry ls`. Pure. The keys of rows are the JSON contract."""

from meshswarm.cli.output import Column, Listing, Row
from meshswarm.cli.rows import instant
from meshswarm.model.registry import RegistryLogin
from meshswarm.store.view import View


def logins(view: View) -> Listing:
    """List the cluster's logins, without anything that is derived from a password."""
    return Listing(
        columns=(
            Column("REGISTRY", "name", is_kept=True),
            Column("USERNAME", "username"),
            Column("UPDATED", "updated_at"),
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
