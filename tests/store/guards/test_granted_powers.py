"""Limited keys and git sources have only the powers over hosts that an admin has granted."""

import shlex

import pytest
from attrs import evolve

from meshswarm.actions.hosts.upgrade import lost_rights
from meshswarm.cli.main import main
from meshswarm.errors import Denied
from meshswarm.mesh import keys
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.file import PATH_LABEL, FileKind, FileUse
from meshswarm.model.git import Folder, SourceSpec
from meshswarm.model.job import JobSpec
from meshswarm.model.network import NetworkMode
from meshswarm.model.service import Mode, RuntimeKind
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote, RevisionOutcome
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import (
    PutConfig,
    PutService,
    PutStack,
    RemoveStack,
    RestartService,
    UseNewest,
)
from meshswarm.store.guards.powers import check_entering
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.topics.git import PutSource
from meshswarm.store.topics.members import PutClientKey
from meshswarm.store.topics.stack_revisions import SettleRevision
from tests.cli.git.test_git_options import Git
from tests.store.guards.test_limited_keys import DEPLOYER, SHOP, put, spec_of, ways_to_ask
from tests.support.builders import node
from tests.support.fake_cluster import cluster_of, then
from tests.support.model_world import ModelWorld

PRIVILEGED = {"options": {"privileged": True}}
EMPTY = cluster_of("n1")


def bind(path, **fields):
    return {"mounts": (Mount(kind=MountKind.BIND, source=path, target="/host", **fields),)}


@pytest.mark.parametrize(
    ("power", "fields"),
    [
        ("privileged", PRIVILEGED),
        ("bind", bind("/var/lib/meshswarm", read_only=True)),
        ("bind", bind("/etc/localtime")),
        ("bind", bind("/usr/share/zoneinfo/../../..", read_only=True)),
        ("cap_add", {"options": {"cap_add": ["CHOWN", "SYS_ADMIN"]}}),
        ("cap_add", {"options": {"cap_add": ["ALL"]}}),
        ("network_mode", {"network_mode": NetworkMode.HOST}),
        ("pid", {"options": {"pid": "host"}}),
        ("process", {"runtime": RuntimeKind.PROCESS}),
    ],
)
def test_a_power_needs_its_grant_in_every_command(power, fields):
    for command in ways_to_ask(spec_of("shop", **fields)):
        for client, access in (("ci", SHOP), ("git@apps", SHOP), ("git@apps", DEPLOYER)):
            with pytest.raises(Denied, match=rf"shop_web has power over its host \({power}\)"):
                check_command(command, client, evolve(access, powers=("uts",)), EMPTY)
            check_command(command, client, evolve(access, powers=(power,)), EMPTY)
        check_command(command, "anna", DEPLOYER, EMPTY)
        check_command(command, "git@apps", Access(role=AccessRole.ADMIN), EMPTY)


@pytest.mark.parametrize(
    "fields",
    [
        bind("/etc/localtime", read_only=True),
        {"options": {"cap_drop": ["ALL"], "cap_add": ["CAP_CHOWN", "net_bind_service"]}},
    ],
)
def test_the_time_zone_and_the_usual_capabilities_need_no_grant(fields):
    check_command(put("shop", **fields), "ci", SHOP, EMPTY)
    with pytest.raises(Denied, match="privileged"):
        check_command(put("shop", **fields | PRIVILEGED), "ci", SHOP, EMPTY)


def test_a_key_runs_nothing_new_in_a_service_that_has_a_power_already():
    files = (FileUse(kind=FileKind.CONFIG, source="shop_script", target="/script"),)
    web = spec_of("shop", files=files, **PRIVILEGED)
    nightly = evolve(web, name="shop_job", mode=Mode.REPLICATED_JOB)
    jobs = (JobSpec(name="shop_job", stack="shop", service=nightly),)
    stack = StackSpec(name="shop", services=(web,), jobs=jobs)
    view = then(EMPTY, PutConfig(name="shop_script", data=b"old"), PutStack(spec=stack))
    present = view.service_named("shop_web")
    for command in (
        PutStack(spec=stack),
        PutService(spec=evolve(present.spec, task=evolve(present.spec.task, image="other"))),
        PutService(spec=spec_of("shop", "sidecar", pid_service="shop_web")),
        PutConfig(name="shop_script", data=b"new"),
        UseNewest(kind=FileKind.CONFIG, name="shop_script"),
    ):
        with pytest.raises(Denied, match="privileged"):
            check_command(command, "ci", SHOP, view)
    stop = PutService(spec=evolve(present.spec, replicas=0))
    for command in (stop, RestartService(service_id=present.id), RemoveStack(name="shop")):
        check_command(command, "ci", SHOP, view)


def test_a_deploy_may_drop_a_power_although_its_failure_would_bring_it_back():
    note = RevisionNote(rollback_on_failure=True)
    view = then(EMPTY, evolve(put("shop", **PRIVILEGED), note=note))
    version, good = latest_revision(view, "shop").version, RevisionOutcome.SUCCEEDED
    view = then(view, SettleRevision(name="shop", version=version, outcome=good))
    check_command(evolve(put("shop"), note=note), "ci", SHOP, view)
    view = then(view, PutService(spec=spec_of("shop")))  # an admin takes the power away
    with pytest.raises(Denied, match="privileged"):
        check_command(evolve(put("shop"), note=note), "ci", SHOP, view)


def test_a_command_in_a_task_needs_the_powers_of_that_task():
    world = ModelWorld(node("n1"))
    world.propose(put("shop", **PRIVILEGED))
    world.settle()
    (task,) = world.view.tasks.values()
    with pytest.raises(Denied, match="privileged"):
        check_entering(world.view, task, "ci", SHOP)
    check_entering(world.view, task, "ci", evolve(SHOP, powers=("privileged",)))


def before_upgrade(version="0.6.0"):
    def key(name, access):
        return PutClientKey(name=name, public_key=keys.generate().public, access=access)

    blog = Access(role=AccessRole.DEPLOY, stacks=("blog",))
    folders = (Folder(stack="blog", path=".", is_named=True),)
    source = SourceSpec(name="apps", url="https://git.test/apps", folders=folders, access=blog)
    view = then(
        EMPTY,
        put("shop", **PRIVILEGED),
        put("blog", **bind("/srv/blog")),
        PutConfig(name="shop_files", data=b"", labels={PATH_LABEL: "."}),
        key("boss", Access()),
        key("ben", DEPLOYER),
        key("ci", SHOP),
        key("agency", evolve(SHOP, stacks=("site",), hides_others=True)),
        key("monitor", Access(role=AccessRole.VIEW)),
        PutSource(spec=source),
    )
    (row,) = view.nodes.values()
    row = evolve(row, description=evolve(row.description, meshswarm_version=version))
    return evolve(view, nodes=view.nodes.set(row.id, row))


def test_the_plan_of_an_upgrade_names_each_key_and_source_that_loses_something():
    expected = [
        "key agency loses the powers over hosts, and uses none",
        "key ci loses its power over hosts (privileged), so it cannot deploy or enter shop_web",
        "key ci will read only shop",
        "key monitor will no longer read the files of projects",
        "git source apps loses its power over hosts (bind), so it cannot deploy or enter blog_web",
    ]
    assert expected == [line.partition(";")[0] for line in lost_rights(before_upgrade())]
    assert [] == list(lost_rights(before_upgrade("0.7.0")))


def test_the_commands_of_the_plan_grant_the_powers_again(tmp_path, monkeypatch, capsys):
    assert 0 == main(["config", "init", "--node", "n1=10.0.0.1:4747", "--out", str(tmp_path)])
    monkeypatch.setenv("MESHSWARM_CONTEXT", f"{tmp_path}/client.toml")
    view = before_upgrade()
    client = Git(capsys)
    client.view = evolve(view, nodes=EMPTY.nodes)
    lines = [line for line in lost_rights(view) if "nothing stops" in line]
    of_key, of_source = (shlex.split(line.split("`")[1])[1:] for line in lines)
    assert (0, 0) == (main(of_key, client.connect), main([*of_source, "-d"], client.connect))
    (access,) = (row.access for row in client.view.members.values() if row.name == "ci")
    assert evolve(SHOP, hides_others=True, powers=("privileged",)) == access
    source = client.view.git_sources["apps"].spec
    assert (("blog",), ("bind",)) == (source.access.stacks, source.access.powers)
    assert 0 == main(["git", "add", source.url, "--allow=none", "-d"], client.connect)
    assert () == client.view.git_sources["apps"].spec.access.powers
