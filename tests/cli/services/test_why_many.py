"""`why` of a service with more broken slots than anybody reads."""

from meshswarm.cli.services.why import MAX_TOLD, in_lines
from meshswarm.reports.why import why
from tests.support.builders import NOW_MS, service, view


def test_many_broken_slots_are_counted() -> None:
    web = service("web", replicas=MAX_TOLD + 7)
    lines = list(in_lines(why(view([], [web]), web, NOW_MS), NOW_MS, {}))
    assert f"web.{MAX_TOLD} missing" in "\n".join(lines)
    assert f"web.{MAX_TOLD + 1} missing" not in "\n".join(lines)
    assert lines[-1] == "7 more are not well; all of them: meshswarm why web -o json"
