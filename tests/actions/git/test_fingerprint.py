"""A fingerprint changes exactly when a deploy would do something else."""

import json
import os

import attrs
import pytest
import yaml

from meshswarm.actions.git.reading import fingerprint
from meshswarm.errors import Unavailable
from meshswarm.formats.sops_files import identity_of, recipient_of
from meshswarm.model.service import TaskSpec
from tests.actions.git.checkouts import LARGE, checkout, load, web
from tests.support.sops import encrypted, sops_on_path  # noqa: F401

COMPOSE = """
services:
  web:
    build: {context: src, args: {A: a, B: b}, network: none, extra_hosts: {a: "::1", b: "::2"}}
    environment: {A: a, B: b}
    labels: {a: a, b: b}
    sysctls: {net.a: 1, net.b: 2}
    ulimits: {nofile: 100, nproc: 100}
    extra_hosts: {a: "::1"}
    networks: [front, back]
    depends_on: {db: {condition: service_started}, cache: {condition: service_started}}
    volumes: ["../shared:/s:ro", "./large:/l:ro", "./one:/o:ro", "./seed:/seed"]
    secrets: [a, b]
    ports: ["80:80"]
  db: {image: db, configs: [a, b], volumes: ["./small:/s:ro"], scale: 1}
  cache: {image: cache, healthcheck: {test: "true"}}
jobs:
  a: {image: a, triggers: {manual: true}}
  b: {image: b, triggers: {schedule: [{cron: "0 0 1 1 *"}]}}
networks: {front: {}, back: {}}
secrets: {a: {file: secret}, b: {file: secret}}
configs: {a: {file: config}, b: {content: b}}
"""
FILES = {
    "app/compose.yml": COMPOSE,
    "app/src/Dockerfile": "FROM scratch\nCOPY main /",
    **dict.fromkeys(["app/src/main", "shared/a", "app/small", "app/secret", "app/config"], "1"),
    **dict.fromkeys(["app/large/a", "app/one", "app/seed/a"], LARGE),
}


def mark(root, changes=(), key=b"key"):
    return fingerprint(load(checkout(root, FILES | dict(changes))), key)


@pytest.fixture
def first(tmp_path):
    return mark(tmp_path / "first")


def backwards(value):
    if isinstance(value, dict):
        return {key: backwards(value[key]) for key in reversed(value)}
    return value


def test_place_times_layout_and_unused_files_do_not_count(tmp_path, first):
    text = "# A comment\n" + json.dumps(backwards(yaml.safe_load(COMPOSE)), indent=2)
    changes = {"app/compose.yml": text, "README": "", "app/src/unused": "", "app/.env": "A=1"}
    root = checkout(tmp_path / "other/place", FILES | changes)
    for path in root.rglob("*"):
        os.utime(path, (1, 1))
    assert first == fingerprint(load(root), b"key")


@pytest.mark.parametrize("name", list(FILES)[1:])
def test_the_content_of_each_used_file_counts(tmp_path, first, name):
    assert first != mark(tmp_path, {name: FILES[name][:-1] + "."})


@pytest.mark.parametrize(
    "edit",
    [("image: db", "image: db2"), (", scale: 1", ""), ("network: none, ", ""), ("1 *", "2 *")],
)
def test_each_setting_counts(tmp_path, first, edit):
    assert first != mark(tmp_path, {"app/compose.yml": COMPOSE.replace(*edit)})


def test_the_key_counts(tmp_path, first):
    assert 16 == len(first)
    assert first != mark(tmp_path, key=b"other")


def test_a_field_of_a_later_release_counts_only_if_it_is_set(tmp_path, first):
    @attrs.frozen(kw_only=True)
    class Later(TaskSpec):
        number: int = 3
        table: dict = attrs.Factory(dict)

    def later(**more):
        loaded = load(tmp_path / "first")
        one, *others = sorted(loaded.spec.services, key=lambda service: service.name)
        one = attrs.evolve(one, task=Later(**attrs.asdict(one.task, recurse=False), **more))
        spec = attrs.evolve(loaded.spec, services=(one, *others))
        return fingerprint(attrs.evolve(loaded, spec=spec), b"key")

    assert first == later() != later(number=4)


@pytest.mark.usefixtures("sops_on_path")
@pytest.mark.parametrize(("name", "source"), [("s", "file: s"), (".env", "environment: S")])
def test_only_the_plain_value_of_a_secret_counts(tmp_path, monkeypatch, name, source):
    def mark_of(plain):
        files = web("secrets: [s]", f"secrets: {{s: {{{source}}}}}")
        files[f"app/{name}"] = encrypted(plain, recipient_of(bytes(32)), "dotenv").decode()
        return fingerprint(load(checkout(tmp_path, files), identity=identity_of(bytes(32))), b"")

    assert mark_of(b"S=1") == mark_of(b"S=1") != mark_of(b"S=2")
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(Unavailable, match="is not installed"):
        load(tmp_path, identity=identity_of(bytes(32)))
