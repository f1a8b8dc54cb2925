"""`projects.txt` holds projects in the shapes that people write: what the official Compose binary
resolves them to, we do too. A line `-- PATH` begins a further file of the project above it."""

import json
import subprocess
from pathlib import Path

import pytest

from meshswarm.compose.project import Asked
from tests.compose.loading import resolved_config
from tests.compose.test_oracle import COMPOSE, ENVIRONMENT

pytestmark = pytest.mark.slow  # each case starts the official binary

TEXT = Path(__file__).with_name("projects.txt").read_text()
PROJECTS = {
    title: body
    for title, _, body in (part.partition("\n") for part in f"\n{TEXT}".split("\n## ")[1:])
}


def _theirs(folder, environment=ENVIRONMENT):
    command = [COMPOSE, "config", "--format", "json"]
    run = subprocess.run(command, cwd=folder, env=environment, capture_output=True, check=False)
    assert run.returncode == 0, run.stderr.decode()
    return json.loads(run.stdout)


def _ours(folder, environment=ENVIRONMENT):
    config = resolved_config(folder, Asked(), environment)
    for service in config["services"].values():  # theirs leaves extensions out of JSON
        for key in [key for key in service if key.startswith("x-")]:
            del service[key]
    return json.loads(json.dumps(config))


@pytest.mark.parametrize("title", PROJECTS)
def test_a_project_is_resolved_as_compose_does(title, tmp_path):
    folder = tmp_path / "project"
    first, *others = PROJECTS[title].split("\n-- ")
    files = {"compose.yaml": first, "one.env": "A=1\nB=1\n"}
    files |= dict(other.split("\n", 1) for other in others)
    for path, text in files.items():
        file = folder / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
    config = _ours(folder)
    assert config == _theirs(folder)
    for path in folder.glob("compose*"):
        path.unlink()
    (folder / "compose.yaml").write_text(json.dumps(config))
    assert _ours(folder) == config, "what is printed can be read again"


def test_models_of_a_service_are_printed_as_a_mapping(tmp_path):
    text = "services: {a: {image: x, models: [m]}}\nmodels: {m: {model: ai/m}}"
    (tmp_path / "compose.yaml").write_text(text)
    assert _ours(tmp_path)["services"] == _theirs(tmp_path)["services"]


def test_what_compose_watches_can_be_read_as_it_prints_it(tmp_path):
    watch = "{watch: [{path: ./src, action: sync, target: /src, ignore: node_modules}]}"
    file = tmp_path / "compose.yaml"
    file.write_text(f"services: {{a: {{image: x, develop: {watch}}}}}")
    theirs = _theirs(tmp_path)
    file.write_text(json.dumps(theirs))
    assert _ours(tmp_path) == theirs


@pytest.mark.parametrize(
    "variables",
    [
        {},
        {"COMPOSE_ENV_FILES": "one.env,two.env"},
        {"COMPOSE_ENV_FILES": "two.env"},
        {"PWD": "/elsewhere"},
    ],
)
def test_variables_of_the_process_mean_what_they_mean_to_compose(variables, tmp_path):
    (tmp_path / ".env").write_text("A=dot\n")
    (tmp_path / "one.env").write_text("A=one\nB=one\n")
    (tmp_path / "two.env").write_text("B=two\n")
    (tmp_path / "compose.yaml").write_text(
        "services: {a: {image: 'x:$A-$B', volumes: ['${PWD}/e:/e'], environment: [PWD]}}"
    )
    environment = ENVIRONMENT | variables
    assert _ours(tmp_path, environment) == _theirs(tmp_path, environment)
