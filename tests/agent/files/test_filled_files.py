"""Configs and secrets that are templates."""

import pytest

from meshswarm.agent.files.file_store import filled_contents
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.formats import placeholders
from meshswarm.model.file import FileKind, FileUse
from tests.agent.assignments import assignment, spec

FILES = (
    FileUse(kind=FileKind.CONFIG, source="site", target="/site.conf", is_template=True),
    FileUse(kind=FileKind.SECRET, source="db", target="/run/secrets/password"),
)
TASK = assignment(runs=spec(files=FILES, environment={"HOST": "on {{.Node.Hostname}}"}))
PASSWORD = b"\xff{{.Task.ID}}"


@pytest.mark.parametrize(
    ("template", "expected"),
    [
        (b"a }} \xfe{", b"a }} \xfe{"),
        (b"{{.Node.Hostname}} {{ .Task.ID }}", f"n1 {TASK.task.id}".encode()),
        (b'{{ env "HOST" }}|{{env `NONE`}}|', b"on n1||"),
        (b'{{ secret "password" }}{{ secret "/run/secrets/password" }}', PASSWORD * 2),
        (b'{{ config "site.conf" }}', b'{{ config "site.conf" }}'),
        (b'{{ "{{" }}x{{ "}}\\n" }}', b"{{x}}\n"),
        (b"a \n{{- /* why\nnot */ -}}\n b {{ .Node.Hostname -}} c", b"ab n1c"),
    ],
)
def test_only_the_template_is_filled_in(template, expected):
    assert [expected, PASSWORD] == filled_contents(TASK, [template, PASSWORD], "n1")


@pytest.mark.parametrize(
    "action",
    [b"{{", b"{{}}", b"{{ if 1 }}", b"{{ .Task.Colour }}", b"{{ env }}", b'{{ len "a" }}'],
)
def test_other_actions_are_refused_with_their_line(action):
    with pytest.raises(placeholders.BadTemplate, match="line 2 "):
        placeholders.check_template(b"{{.Task.ID}}\n" + action)


@pytest.mark.parametrize(
    ("template", "words"),
    [
        (b'{{ secret "db" }}', "config site: the service has no secret at 'db'"),
        (b'{{ secret "password" }}' * 11, "more than 5,000,000 bytes"),
    ],
)
def test_a_template_that_cannot_be_filled_in_fails_the_task(template, words):
    with pytest.raises(RuntimeFailure, match=words):
        filled_contents(TASK, [template, bytes(500_000)], "n1")
