"""Print warnings about services: what their volumes lack, and what nodes could not apply."""

from collections.abc import Collection, Iterable

from meshswarm.cli.terminal.messages import say
from meshswarm.cli.volumes.volume_warnings import volume_warnings
from meshswarm.control.explain.warnings import warnings_of
from meshswarm.model.service import ServiceSpec
from meshswarm.store.view import View


def warn_of_volumes(view: View, specs: Iterable[ServiceSpec]) -> None:
    """Print the warnings about volumes of services that are to get these specs."""
    for warning in volume_warnings(view, specs):
        say(f"warning: {warning}")


def warn_of_running(view: View, names: Collection[str]) -> None:
    """Print a warning for each setting of these services that their nodes could not apply."""
    for name in sorted(names):
        service = view.service_named(name)
        for line in warnings_of(view, service) if service else ():
            say(f"warning: {line}")
