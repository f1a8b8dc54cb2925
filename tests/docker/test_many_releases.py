"""Releases and runs of jobs leave nothing on a real node, or in its engine, that piles up."""

import os
import time
from collections import Counter
from contextlib import closing
from types import SimpleNamespace

import pytest

from meshswarm.agent.files.files_dir import home_of
from meshswarm.agent.runtimes.docker.containers.spec import own_filter
from meshswarm.agent.runtimes.docker.images.image_engine import ImageEngine
from meshswarm.features.images.agent.service import UNUSED_DAYS, PulledImages
from meshswarm.model.image import Duties
from meshswarm.settings import load_settings
from tests.support.dev import dev_cluster
from tests.support.docker_engine import IMAGE
from tests.support.local_registry import local_registry
from tests.support.patience import PATIENCE_S

pytestmark = [pytest.mark.docker, pytest.mark.slow]

COMPOSE = """
x-quick: &quick
  stop_signal: SIGKILL
  deploy: {{update_config: {{monitor: 1ms}}}}
services:
  web:
    <<: *quick
    image: {image}
    command: [sh, -c, "echo release {number}; exec sleep 1000"]
    volumes: [/cache, ./version:/version:ro]
    networks: [net-{number}]
    configs: [text]
    secrets: [word]
    post_start: [{{command: "true"}}]
  worker:
    <<: *quick
    x-meshswarm: {{runtime: process}}
    command: [sh, -c, "echo release {number}; exec sleep 1000"]
    secrets: [word]
{more}
jobs:
  report:
    image: {image}
    command: [echo, done]
    volumes: [/scratch]
    network_mode: none
    triggers: {{manual: true}}
networks: {{net-{number}: {{}}}}
configs: {{text: {{content: release {number}}}}}
secrets: {{word: {{file: version}}}}
"""

BUILT = """
  built: {<<: *quick, build: ., command: [sleep, "1000"], network_mode: none}
"""

OWN_LIMITS = ("kept-logs", "curves", "images/blobs")
"""The folders that grow for days or minutes by design. Other tests show their limits."""


@pytest.fixture
def registry(tmp_path):
    with local_registry(tmp_path) as made:
        yield made


def age(files, days):
    for file in files:
        os.utime(file, (then_s := time.time_ns() / 1e9 - days * 86_400, then_s))


def census(settings, registry):
    """Count the node's files by their folders, and its objects in the engine."""
    data_dir, api = settings.node.data_dir / "agent", registry.api
    ours, found = own_filter(settings.cluster.id, settings.me.id), Counter()
    for root in (data_dir, home_of(settings.agent.files_dir) / settings.me.id):
        for folder, folders, files in os.walk(root):
            if not (inner := os.path.relpath(folder, root)).startswith(OWN_LIMITS):
                folders[:] = [name for name in folders if name not in OWN_LIMITS]  # made by timers
                found[f"{root.name}/{inner.partition('/')[0]}"] += len(folders) + len(files)
    found["containers"] = len(api.containers(all=True, filters=ours))
    found["volumes"] = len(api.volumes(filters=ours)["Volumes"] or ())
    found["networks"] = len(api.networks(filters=ours))
    found["images"] = len(api.images(all=True, filters={"label": registry.label}))
    return found


@pytest.mark.parametrize(
    ("first", "last", "has_images"),
    [(7, 9, False), pytest.param(23, 35, True, marks=pytest.mark.long)],
)
def test_further_releases_and_runs_add_nothing(tmp_path, registry, first, last, has_images):
    """With `has_images`, each release also builds an image on the node, and pulls another one."""
    recipe = f"FROM {IMAGE}\nCOPY version /\nLABEL {registry.label}=built\n"
    (tmp_path / "Dockerfile").write_text(recipe)
    (tmp_path / ".dockerignore").write_text("*\n!version\n")
    with dev_cluster(tmp_path, "--nodes", "1") as dev:
        settings = load_settings(dev.directory / "n1/node.toml", {})
        for number in range(1, last + 1):
            image, more, options = IMAGE, "", ()
            if has_images:
                image = f"{registry.name}@{registry.publish(str(number))}"
                more, options = BUILT, ("--build", "--build-on", "n1")
            (tmp_path / "version").write_text(str(number))
            dev.deploy(COMPOSE.format(image=image, number=number, more=more), *options)
            dev.run("job", "run", "t_report")
            age(settings.node.data_dir.glob("agent/images/pulled/*"), UNUSED_DAYS + 1)
            if number == first:
                early = census(settings, registry)

        until_s = time.monotonic() + PATIENCE_S
        while (grown := census(settings, registry) - early) and time.monotonic() < until_s:
            time.sleep(0.5)  # the node removes leftovers in the background
        assert {} == grown, early
        dev.run("stack", "rm", "t")


async def test_a_pulled_image_goes_a_week_after_its_last_use(tmp_path, ground, registry):
    kinds = ("expired", "recent", "needed", "tagged", "in-container", "foreign")
    digests, api = {kind: registry.publish(kind) for kind in kinds}, registry.api

    async def duties(held):
        return Duties(obsolete=tuple(key for key in held if key != digests["needed"]))

    with closing(ImageEngine("")) as engine:
        pulled = PulledImages(engine, SimpleNamespace(duties=duties), folder := tmp_path / "notes")
        api.pull(registry.name, digests["foreign"])
        async with ground.running() as runtime:
            runtime.pinned.before_pull = pulled.note
            for kind, digest in digests.items():
                spec = ground.made(image=f"{registry.name}:{kind}", image_digest=digest)
                await runtime.pinned.get(spec, lambda _: None)
        api.tag(registry.in_engine()["tagged"], registry.name, "mine")
        api.create_container(registry.in_engine()["in-container"], "true")
        age(folder.iterdir(), UNUSED_DAYS + 1)
        age([folder / digests["recent"][7:]], UNUSED_DAYS - 1)

        await pulled.expire()
        digests["needed"] = ""  # its week begins only now
        await pulled.expire()

    assert {*kinds} - {"expired"} == registry.in_engine().keys()
    assert 3 == len(list(folder.iterdir()))
