"""Collect what is wrong with a posted spec, and what has no effect."""

from attrs import Factory, define


@define
class Findings:
    """Sentences for the client. Each begins with the field that it is about."""

    faults: list[str] = Factory(list)
    warnings: list[str] = Factory(list)
    unparsed: list[str] = Factory(list)
    """The faults for which Swarm answers with 500, not with 400."""

    def doom(self, sentence: str) -> None:
        """Warn of a value that Swarm accepts, although engines refuse to start a task with it."""
        self.warnings.append(f"{sentence}, so tasks will fail")

    def since(self, before: Findings) -> Findings:
        """Return the new findings. An update is not refused for what the service already has."""
        return Findings(
            _new(self.faults, before.faults),
            _new(self.warnings, before.warnings),
            _new(self.unparsed, before.unparsed),
        )


def _new(now: list[str], before: list[str]) -> list[str]:
    known = set(before)
    return [text for text in dict.fromkeys(now) if text not in known]
