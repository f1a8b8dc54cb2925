"""The findings of `meshswarm doctor` that are worth a look, in a form that tests compare."""

from collections.abc import Iterable

from meshswarm.actions.doctor.finding import Finding, Level


def troubles(findings: Iterable[Finding]) -> list[tuple[str, str, str, str]]:
    """Level, check, sentence and hint of each finding that is not ok."""
    return [
        (each.level.value, each.check, each.what, each.hint)
        for each in findings
        if each.level is not Level.OK
    ]
