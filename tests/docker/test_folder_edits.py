"""Edits of a writable folder reach a real engine's volume, and a failed release takes them back."""

import io
import os
import secrets
from contextlib import closing

import docker
import pytest

from meshswarm.agent.runtimes.docker.engine.cli_settings import default_address
from meshswarm.agent.runtimes.docker.volumes.volume_engine import VolumeEngine
from meshswarm.errors import Conflict
from meshswarm.features.project_folders.agent.in_engine import FolderInEngine
from meshswarm.features.project_folders.messages import Change, Step
from meshswarm.features.project_folders.states import FOLDER, state_of_file, state_of_link
from tests.support.dev import PATIENTLY, dev_cluster
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker

TEXT = f"""
services:
  web:
    image: '{IMAGE}'
    command: [sh, -c, 'grep -q good /conf/main && exec sleep 600']
    stop_grace_period: 0s
    volumes: ['./conf:/conf']
"""


@pytest.mark.covered_by(
    "tests/actions/stacks/test_folder_edits.py"
    "::test_the_task_of_an_earlier_revision_takes_the_edits_back",
    "tests/docker/test_large_folders.py::test_an_installation_comes_along_with_owners_and_links",
)
@pytest.mark.skipif(os.geteuid() != 0, reason="only root reaches the engine's folders")
def test_edits_arrive_conflicts_are_refused_and_a_broken_edit_is_rolled_back(tmp_path):
    stack, conf = f"t{secrets.token_hex(4)}", tmp_path / "shop/conf"
    conf.mkdir(parents=True)
    (conf.parent / "compose.yml").write_text(TEXT)
    for name in ("main", "old", "state"):
        (conf / name).write_text("good")
    project = (str(conf.parent), "-p", stack, "--resolve-image", "never")

    def shell(command):
        return dev.run("exec", f"{stack}_web", "--", "sh", "-c", command).split()

    with closing(docker.from_env(use_context=False)) as engine, dev_cluster(tmp_path) as dev:
        dev.run("deploy", *project, PATIENTLY)
        shell("echo app >/conf/state; echo app >/conf/log; chown 999 /conf/main")
        assert 0 == dev.try_("plan", *project, "--exit-code").returncode
        (conf / "main").write_text("good, edited")
        (conf / "old").rename(conf / "new")
        planned = dev.try_("plan", *project, "--exit-code")
        assert (10, True) == (planned.returncode, "file conf/main changed" in planned.stdout)
        dev.run("deploy", *project, PATIENTLY)
        files = ["log", "main", "new", "state"]
        assert [*files, "999"] == shell("ls -A /conf; stat -c %u /conf/main")
        assert ["app", "good,", "edited"] == shell("cat /conf/state /conf/main")

        (conf / "state").write_text("mine")
        assert "conf/state: you have a new version" in dev.try_("deploy", *project).stderr
        dev.run("deploy", *project, "--on-conflict", "keep", PATIENTLY)

        (conf / "main").write_text("broken")
        (conf / "extra").touch()
        failed = dev.try_("deploy", *project, PATIENTLY)
        assert 9 == failed.returncode, failed.stderr
        assert [*files, "app", "good,", "edited"] == shell(
            "ls -A /conf; cat /conf/state /conf/main"
        )
        dev.run("stack", "rm", stack)
        for volume in engine.volumes.list(filters={"name": stack}):
            dev.run("volume", "rm", volume.name)
        assert [] == dev.rows("config", "ls")


def test_a_node_without_the_folders_of_its_engine_reads_and_writes_through_it():
    def state(content):
        return state_of_file(io.BytesIO(content), 0o644)

    def apply(content, *changes):
        FolderInEngine(engine, name).apply(
            Step(before="", after="", changes=changes), io.BytesIO(content)
        )

    name = f"t{secrets.token_hex(4)}"
    with closing(VolumeEngine(default_address(), 2, name, name)) as engine:
        engine.make_volume(name, {})
        try:
            apply(
                b"one",
                Change(path="d", have="", want=FOLDER),
                Change(path="d/a", have="", want=state(b"one"), size=3, mode=0o600, uid=7),
                Change(path="link", have="", want=state_of_link("d"), leads_to="d"),
            )
            edit = Change(path="d/a", have=state(b"one"), want=state(b"two"), size=3)
            with pytest.raises(Conflict, match="changed while it was sent"):
                apply(b"six", edit)
            apply(b"two", edit)
            folder = FolderInEngine(engine, name)
            seen = folder.look(["d/a", "link/a", "none"])
        finally:
            engine.drop_volume(name)
    links = {"link": state_of_link("d"), "link/a": ""}
    assert {"d": FOLDER, "d/a": state(b"two"), "none": "", **links} == seen.states
    assert (0o600, 7) == (folder._headers["d/a"].mode & 0o777, folder._headers["d/a"].uid)
