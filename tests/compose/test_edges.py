"""Values at the edges: `compose config` accepts and prints what the official binary does.

`edges.txt` has one attribute of a service a line.
"""

import json
import subprocess
from pathlib import Path

import pytest

from meshswarm.compose.project import Asked
from meshswarm.errors import Invalid
from tests.compose.loading import resolved_config
from tests.compose.test_oracle import COMPOSE, ENVIRONMENT

pytestmark = pytest.mark.slow  # each case starts the official binary

LINES = [
    line
    for line in Path(__file__).with_name("edges.txt").read_text().splitlines()
    if line and not line.startswith("#")
]
FILE = """\
services:
  a:
    {image}
    {line}
  other: {{image: y}}
configs: {{c: {{content: x}}}}
secrets: {{s: {{environment: HOST}}}}
volumes: {{data: }}
"""

OBJECTS = """
networks: {default: {external: "no", attachable: "yes", internal: "no", enable_ipv6: "no"}}
networks: {default: {attachable: maybe}}
networks: {default: {ipam: {driver: "", config: [{subnet: "", gateway: typo}], options: {a: b}}}}
networks: {default: {driver_opts: {a: 1}, labels: [a, b=c]}}
networks: {default: {enable_ipv4: false, driver: ""}}
configs: {c: {content: ""}}
configs: {c: {content: a, environment: HOST}}
configs: {c: {content: a, driver: b}}
configs: {c: {environment: HOST, labels: {a: 1}, template_driver: golang}}
configs: {c: {external: "yes"}}
configs: {c: }
secrets: {s: {content: a}}
secrets: {s: {content: a, environment: HOST}}
secrets: {s: {environment: HOST, file: one.env}}
secrets: {s: {environment: HOST, driver: a, driver_opts: {b: 1}}}
secrets: {s: {file: one.env, name: other}}
volumes: {data: {driver: "", driver_opts: {}, labels: {a: true}}}
volumes: {data: {external: "true", name: other}}
volumes: {data: {driver_opts: {a: true}}}
models: {m: {model: ai/m}}
x-any: {a: 2001-01-02, b: 2001-01-02T03:04:05.25+02:00, c: [true, , 1.5]}
""".strip().splitlines()


def _theirs(folder):
    command = [COMPOSE, "config", "--format", "json"]
    run = subprocess.run(command, cwd=folder, env=ENVIRONMENT, capture_output=True, check=False)
    return json.loads(run.stdout) if run.returncode == 0 else None


def _ours(folder):
    try:
        config = resolved_config(folder, Asked(), ENVIRONMENT)
    except Invalid:
        return None
    return json.loads(json.dumps({key: config[key] for key in config if not key.startswith("x-")}))


def _compare(folder, text):
    (folder / "one.env").write_text("A=1\n")
    (folder / "compose.yaml").write_text(text)
    assert _ours(folder) == _theirs(folder)


@pytest.mark.parametrize("line", LINES)
def test_an_attribute_is_read_as_compose_does(line, tmp_path):
    _compare(tmp_path, FILE.format(line=line, image="" if line.startswith("image") else "image: x"))


@pytest.mark.parametrize("line", OBJECTS)
def test_a_definition_is_read_as_compose_does(line, tmp_path):
    given = "services: {a: {image: x, configs: [c], secrets: [s], volumes: ['data:/d']}}"
    defined = {
        "configs": "configs: {c: {content: x}}",
        "secrets": "secrets: {s: {environment: HOST}}",
        "volumes": "volumes: {data: }",
    }
    defined[line.partition(":")[0]] = line
    _compare(tmp_path, "\n".join([given, *defined.values()]))


@pytest.mark.parametrize(
    "body",
    [
        "typo: 1",
        "mem_limit: much",
        "ports: [foo]",
        "depends_on: [nope]",
        "networks: [nope]",
        "env_file: nope.env",
        "stop_grace_period: 5",
    ],
)
def test_a_service_of_another_profile_is_checked_too(body, tmp_path):
    _compare(tmp_path, f"services: {{a: {{image: x}}, b: {{image: y, profiles: [p], {body}}}}}")
