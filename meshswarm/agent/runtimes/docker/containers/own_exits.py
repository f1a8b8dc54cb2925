"""Find out whether a container ended by itself, from its engine's events.

Programs end with any exit code when asked to stop. So a container that was stopped by hand, or with
its engine or host, looks as if its work were done or as if it had failed. Pure functions.
"""

import signal
from collections.abc import Iterable
from typing import Any

KEPT_EVENTS = 256
"""How many events an engine remembers until it is restarted (moby, daemon/events)."""

JUST_NOW_S = 30.0
"""An end is taken as the container's own if a busy engine has forgotten it within this time."""

_ENDING = {signal.SIGINT, signal.SIGQUIT, signal.SIGKILL, signal.SIGTERM}


def was_stopped(events: Iterable[Any], container: str, stop_signal: str, ago_s: float = 0) -> bool:
    """Return whether the container was stopped from outside, given all events of its engine.

    If the engine was restarted and has forgotten the end, the container was stopped with it. If
    newer events have replaced the end, only a container that has ended just now (`ago_s`) counts as
    ended by itself: a busy engine forgets within seconds.
    """
    known = list(events)
    ending = {str(int(number)) for number in _ENDING} | {_number_of(stop_signal)}
    actions = [
        (event.get("Action"), event["Actor"].get("Attributes", {}))
        for event in known
        if event.get("Type", "container") == "container" and event["Actor"]["ID"] == container
    ]
    if not any(action == "die" for action, _ in actions):
        # An engine that still knows the start was not restarted since.
        is_busy = len(known) >= KEPT_EVENTS and ago_s < JUST_NOW_S
        return not any(action == "start" for action, _ in actions) and not is_busy
    last_start = max((n for n, (action, _) in enumerate(actions) if action == "start"), default=-1)
    return any(
        action == "stop" or (action == "kill" and attributes.get("signal") in ending)
        for action, attributes in actions[last_start + 1 :]
    )


def _number_of(name: str) -> str:
    """Return a signal's number as text. The name may lack its SIG."""
    if name.isdigit():
        return name
    found = getattr(signal, f"SIG{name.upper().removeprefix('SIG')}", None)
    return str(int(found)) if isinstance(found, signal.Signals) else name
