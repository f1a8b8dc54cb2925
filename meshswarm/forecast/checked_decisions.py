"""Check each decision of a leader: its caches must not change what it decides."""

from meshswarm.control.decide import Decision, decide
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.pass_cache import Kept
from meshswarm.control.pass_state import MAX_COMMANDS
from meshswarm.forecast.violation import Violation
from meshswarm.store.view import Key, View

CHECK_EVERY = 8
"""One pass in this number is repeated without caches, and must give the same decision."""


class CheckedDecide:
    """Takes the place of `control.decide` in one manager's control loop."""

    def __init__(self, name: str) -> None:
        self._name, self._passes = name, 0

    def __call__(
        self,
        view: View,
        dirty: frozenset[Key] | None,
        liveness: Liveness,
        policy: LivenessPolicy,
        now_ms: int,
        kept: Kept | None = None,
        most: int = MAX_COMMANDS,
    ) -> Decision:
        """Return the decision.

        Raise `Violation` if it depends on `kept`, the cache of earlier passes, or if it has no
        commands and asks to be called again at once.
        """
        decision = decide(view, dirty, liveness, policy, now_ms, kept, most)
        self._passes += 1
        if self._passes % CHECK_EVERY == 0:
            anew = decide(view, dirty, liveness, policy, now_ms, most=most)
            if anew != decision:
                raise Violation(f"{self._name} decides {decision} with its cache, {anew} without")
        wake_at_ms = decision.wake_at_ms
        if not decision.commands and wake_at_ms is not None and wake_at_ms <= now_ms:
            raise Violation(f"{self._name} decides nothing, but asks to be called again at once")
        return decision
