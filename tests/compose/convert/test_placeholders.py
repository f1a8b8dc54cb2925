"""Swarm's placeholders in Compose files."""

import pytest

from meshswarm.errors import Invalid
from tests.compose.loading import in_service, loaded


def test_placeholders_go_to_the_node_and_labels_are_put_in_here() -> None:
    result = loaded(
        "services:\n"
        "  db:\n"
        "    image: x\n"
        '    environment: {SLOT: "{{.Task.Slot}}", TIER: \'{{index .Service.Labels "tier"}}\'}\n'
        '    volumes: ["data:/data"]\n'
        '    hostname: "{{.Service.Name}}-{{.Task.Slot}}"\n'
        "    deploy: {labels: {tier: front}}\n"
        'volumes: {data: {name: "data-{{.Task.Slot}}"}}\n'
    )
    (service,) = result.spec.services
    assert {"SLOT": "{{.Task.Slot}}", "TIER": "front"} == service.task.environment
    assert "data-{{.Task.Slot}}" == service.task.mounts[0].source
    assert "{{.Service.Name}}-{{.Task.Slot}}" == service.task.options["hostname"]


@pytest.mark.parametrize("text", ["{{ normalize .Name }}", "{{ .message }}", "{{"])
def test_templates_of_the_program_itself_stay(text: str) -> None:
    result = loaded(in_service(f"environment: {{FORMAT: '{text}'}}"))
    assert {"FORMAT": text} == result.spec.services[0].task.environment


@pytest.mark.parametrize(
    "line",
    [
        'environment: {A: "{{.Task.Slto}}"}',
        'environment: ["A={{.Node.IP}}"]',
        'volumes: ["/srv/{{.Service.Nmae}}:/srv"]',
        'hostname: "db-{{.Task.Slto}}"',
    ],
)
def test_unknown_placeholders_are_refused_with_their_line(line: str) -> None:
    with pytest.raises(Invalid) as refused:
        loaded(in_service(line))
    (fault,) = refused.value.details
    assert fault.startswith("compose.yml:4: services.a.")
    assert "there is no placeholder `{{." in fault
