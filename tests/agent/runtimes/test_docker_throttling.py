"""A registry that asks for a short pause is asked again, and not given up for the day."""

import json
from contextlib import closing, nullcontext
from unittest.mock import Mock

import pytest

from meshswarm.agent.runtimes.docker.engine.cli_settings import Login
from meshswarm.agent.runtimes.docker.engine.errors import registry_refusal
from meshswarm.agent.runtimes.docker.images import image_engine
from meshswarm.agent.runtimes.docker.images.registries import RegistryCalls
from meshswarm.agent.runtimes.interface import RuntimeFailure

GHCR = "toomanyrequests: retry-after: {}, allowed: 44000/minute"
HUB = "toomanyrequests: You have reached your pull rate limit."


@pytest.fixture
def pauses(monkeypatch, tmp_path):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    monkeypatch.setattr(image_engine, "time", Mock(sleep=(taken := []).append))
    return taken


def engine_that_says(*messages):
    """Return a client whose requests fail with these messages, and then succeed."""
    bodies = (json.dumps({"message": message}).encode() for message in messages)
    answers = [Mock(ok=False, status_code=500, content=body) for body in bodies]
    found = {"Descriptor": {"digest": "sha256:1"}}
    answers.append(Mock(ok=True, status_code=200, json=lambda: found, iter_lines=list))
    return Mock(get=Mock(side_effect=answers), post=Mock(side_effect=answers))


@pytest.mark.parametrize(
    ("said", "expected", "is_limited"),
    [
        (GHCR.format("985.86\u00b5s"), [0.1], False),
        (GHCR.format("250ms"), [0.25], False),
        ("toomanyrequests: Rate exceeded", [1.0], False),
        (GHCR.format("20s"), [], False),
        (GHCR.format("5m3s"), [], True),
        (HUB, [], True),
    ],
)
def test_a_lookup_waits_only_for_a_short_pause(pauses, tmp_path, said, expected, is_limited):
    with closing(RegistryCalls(f"unix://{tmp_path}/none", 1)) as calls:
        calls._questions = lambda _: nullcontext(engine_that_says(said))
        answer = calls.digest("registry.test/app:1", Login())
    assert (expected, "sha256:1" if expected else "") == (pauses, answer.digest)
    assert is_limited == registry_refusal(said).is_limited


def test_a_pull_is_repeated_three_times_at_most(pauses):
    said = GHCR.format("1.16676ms")
    image_engine.pull(engine_that_says(*[said] * 3), "registry.test/app:1", None, bool)
    assert [0.1, 0.5, 1.0] == pauses
    with pytest.raises(RuntimeFailure, match="limit of requests"):
        image_engine.pull(engine_that_says(*[said] * 4), "registry.test/app:1", None, bool)
