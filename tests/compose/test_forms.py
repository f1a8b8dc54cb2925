"""Forms that Docker accepts, and characters that nobody sees."""

import pytest

from meshswarm.errors import Invalid
from tests.compose.loading import in_service, loaded


def test_tasks_spread_over_keys_of_nodes_and_other_keys_are_ignored_as_in_swarm() -> None:
    keys = "[{spread: node.labels.Zone}, {spread: zone}, {spread: Node.ID}]"
    found = loaded(in_service(f"deploy: {{placement: {{preferences: {keys}}}}}"))
    assert ("node.labels.Zone", "node.id") == found.spec.services[0].task.placement.spread_over
    assert [True] == ["has no effect: `zone` is not a label" in line for line in found.warnings]


@pytest.mark.parametrize(
    ("text", "first"),
    [
        ("services:\n  a:\n    image:\xa0x\n    user: y", "3: has an invisible character"),
        ("services:\n\xa0\xa0a: {image: x}", "2: has an invisible character, no-break space"),
        ("services:\n  a: {image\u200b: x}", "2: has an invisible character, zero width space"),
        ("```yaml\nservices: {}\n```", "1, 3: has a code fence"),
        ("# a\xa0b\nservices: {a: {image: x, user: 'a\xa0b', typo: 1}}", "2: services.a"),
    ],
)
def test_what_was_pasted_along_is_named_before_the_errors_that_it_causes(text, first) -> None:
    with pytest.raises(Invalid) as error:
        loaded(text)
    assert error.value.details[0].startswith(f"compose.yml:{first}")


def test_a_no_break_space_in_a_value_is_kept() -> None:
    found = loaded(in_service("environment: {A: 1\xa0km}"))
    assert ({"A": "1\xa0km"}, ()) == (found.spec.services[0].task.environment, found.warnings)
