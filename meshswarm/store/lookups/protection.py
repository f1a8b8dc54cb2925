"""Look up which stacks are protected as a whole."""

from collections.abc import Iterable

from meshswarm.model.service import ServiceSpec
from meshswarm.model.standby import PROTECTION, Protection
from meshswarm.store.view import View


def protects_by_default(view: View) -> bool:
    """Return whether a new stack gets `standby: auto` without asking for it."""
    return any(row.standby for row in view.cluster_defaults.values())


def protection_of(specs: Iterable[ServiceSpec]) -> Protection | None:
    """Return why the stack of these services is protected as a whole; None if it is not."""
    marks = {spec.labels.get(PROTECTION) for spec in specs}
    return next(
        (value for value in (Protection.AUTO, Protection.DEFAULT) if value.value in marks), None
    )
