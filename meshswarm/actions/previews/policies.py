"""Make the policy for previews from the options of `client add` and `git add`. Pure."""

from attrs import asdict, evolve, frozen

from meshswarm.errors import Invalid, NotFound
from meshswarm.model.preview import MAX_IDLE_S, PreviewPolicy, check_policy
from meshswarm.store.lookups.previews import preview_named
from meshswarm.store.view import Table, View

TABLES = (Table.STACKS, Table.RESTORES)
"""The tables that `changed_policy` reads."""


@frozen(kw_only=True)
class PolicyChange:
    """The options that an admin has given. None leaves a setting as it is."""

    domain: str | None = None
    data_of: str | None = None
    limit: int | None = None
    idle_s: float | None = None
    has_internet: bool | None = None


NO_CHANGE = PolicyChange()


def changed_policy(
    view: View, old: PreviewPolicy | None, prefix: str | None, change: PolicyChange
) -> PreviewPolicy | None:
    """Return the policy for previews whose names begin with `prefix`; None without a prefix."""
    if prefix is None:
        if change != NO_CHANGE:
            raise Invalid("the options for previews need a pattern", hint="meshswarm help previews")
        return None
    given = {key: value for key, value in asdict(change).items() if value is not None}
    if change.idle_s is not None:
        given["idle_s"] = round(min(change.idle_s, MAX_IDLE_S + 1))
    if change.domain is not None:
        given["domain"] = change.domain.lower().removeprefix("*.").removesuffix(".")
    policy = evolve(old or PreviewPolicy(prefix=prefix, domain=""), prefix=prefix, **given)
    check_policy(policy)
    if (stack := change.data_of) and (stack not in view.stacks or preview_named(view, stack)):
        raise NotFound(f"there is no stack {stack!r:.80} to clone", hint="meshswarm stack ls")
    return policy
