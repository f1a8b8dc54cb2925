"""Sum up the progress of services, and turn its changes into lines. Pure."""

from collections import Counter
from collections.abc import Sequence

from attrs import frozen

from meshswarm.actions.waiting.slots import SlotProgress

STATES_MAX = 3
"""The number of different states that are shown beside a bar."""


@frozen(kw_only=True)
class ServiceProgress:
    """The numbers of a service's slots."""

    name: str
    done: int
    total: int
    states: tuple[tuple[str, int], ...]
    """The states of the slots that are not done, with their numbers, the most frequent first."""
    phase: str = ""
    """The phase of the rollout, if the wait includes it."""

    @property
    def is_done(self) -> bool:
        """Return whether there is nothing left to wait for."""
        return self.done == self.total and not self.phase

    def words(self) -> str:
        """Return the remaining work in words: `updating: 2 outdated, 1 starting`."""
        if self.is_done:
            return "done"
        counts = [f"{number} {state}" for state, number in self.states[:STATES_MAX]]
        if len(self.states) > STATES_MAX:
            counts.append("...")
        return ": ".join(part for part in (self.phase, ", ".join(counts)) if part)

    def __str__(self) -> str:
        return f"{self.name}: {self.done} of {self.total} as wanted; {self.words()}"


def services_of(slots: Sequence[SlotProgress]) -> list[ServiceProgress]:
    """Return the services of these slots, in order."""
    found = []
    for name in dict.fromkeys(slot.service for slot in slots):
        mine = [slot for slot in slots if slot.service == name and slot.name != name]
        whole = [slot for slot in slots if slot.name == name and not slot.is_done]
        states = Counter(slot.state.partition(",")[0] for slot in mine if not slot.is_done)
        found.append(
            ServiceProgress(
                name=name,
                done=sum(slot.is_done for slot in mine),
                total=len(mine),
                states=tuple(sorted(states.items(), key=lambda pair: (-pair[1], pair[0]))),
                phase=", ".join(slot.state for slot in whole),
            )
        )
    return found


class Lines:
    """Shows progress without a terminal: a line for each slot that recovers or fails.

    A slot that keeps failing gets a line each time that its number of failures has doubled. A
    service with more than `most` slots gets a line for the first failure, for each tenth of its
    slots that is done, and for each change of its rollout.
    """

    def __init__(self, most: int) -> None:
        self._most = most
        self._shown: dict[str, str] = {}
        self._failures: dict[str, int] = {}
        """The number of failures of each slot when it was last shown."""
        self._services: dict[str, str] = {}
        self._moving: dict[str, str] = {}
        """The node that each slot was seen to leave."""
        self._tenths: dict[str, tuple[int, str]] = {}
        self._crashed: set[str] = set()
        """The large services for which a failure was shown."""

    def after(self, slots: Sequence[SlotProgress]) -> list[str]:
        """Return the lines for the changes since the last call."""
        large = [service for service in services_of(slots) if service.total > self._most]
        names = {service.name for service in large}
        present = {
            slot.name: str(slot)
            for slot in slots
            if slot.service not in names or slot.name == slot.service
        }
        passing = {slot.name for slot in slots if slot.is_passing}
        failing = {slot.name: slot.failures for slot in slots if slot.failures}
        said = [
            line
            for name, line in present.items()
            if self._shown.get(name) != line
            and name not in passing
            and (name not in failing or failing[name] >= 2 * self._failures.get(name, 0))
        ]
        self._failures = {
            name: number if number >= 2 * self._failures.get(name, 0) else self._failures[name]
            for name, number in failing.items()
        }
        crashed = {slot.service: slot for slot in reversed(slots) if slot.failures}
        first = {name: slot for name, slot in crashed.items() if name in names}
        said += [str(slot) for name, slot in first.items() if name not in self._crashed]
        self._crashed = set(first)
        for service in large:
            tenth = (10 * service.done // service.total, service.phase)
            if self._tenths.get(service.name) != tenth:
                said.append(str(service))
                self._tenths[service.name] = tenth
        said += [
            f"{name} has left {self._moving[name]}" if name in self._moving else f"{name} is gone"
            for name, service in self._services.items()  # a service's own line is just outdated
            if name not in present and name != service and service not in names
        ]
        moving = (progress for progress in slots if progress.state == "still" or progress.is_moving)
        self._moving |= {progress.name: progress.node for progress in moving if progress.node}
        self._services = {slot.name: slot.service for slot in slots if slot.name in present}
        self._shown = {name: line for name, line in present.items() if name not in passing}
        return said
