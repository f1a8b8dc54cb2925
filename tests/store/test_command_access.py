"""What clients may propose: by role, and only for their stacks."""

from functools import partial
from typing import Any, get_args

import pytest
from attrs import evolve

from meshswarm.errors import Denied
from meshswarm.ids import JobId, NodeId, ServiceId, Version
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.docker_objects import DeclaredNetwork
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.job import JobSpec
from meshswarm.model.network import NetworkUse
from meshswarm.model.service import Mode
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import Change, StandbyPolicy
from meshswarm.model.volume_transfer import TransferKind
from meshswarm.store import commands
from meshswarm.store.command_access import check_command, stack_of, touched_by
from meshswarm.store.command_registry import REGISTRY
from meshswarm.store.commands import Batch, Group, PutConfig, PutService, PutStack, Simple
from meshswarm.store.topics import jobs as job_commands
from meshswarm.store.topics import volume_groups as standby_commands
from meshswarm.store.topics import volumes as volume_commands
from meshswarm.store.topics.backups import BeginRestores, CloseRestore, OpenPreview, RenewOpening
from meshswarm.store.topics.credentials import PutRegistryLogin, RemoveRegistryLogin
from meshswarm.store.topics.docker_objects import (
    DeclareNetwork,
    PostService,
    ReleaseFile,
    RemoveNetwork,
)
from meshswarm.store.topics.git import PauseSource, SyncSource
from meshswarm.store.topics.images import NameImage, PutImage, RemoveImage
from meshswarm.store.topics.stack_revisions import RollBackStack
from meshswarm.store.topics.volumes import BeginTransfer, CancelTransfer
from meshswarm.store.view import View
from tests.support.builders import service_spec
from tests.support.fake_cluster import cluster_of, then
from tests.support.samples import sample

SHOP = Access(role=AccessRole.DEPLOY, stacks=("shop",), powers=("process",))


def stack(name: str) -> StackSpec:
    service = service_spec(f"{name}_web", stack=name)
    dump = service_spec(f"{name}_dump", stack=name, mode=Mode.REPLICATED_JOB)
    job = JobSpec(name=f"{name}_dump", stack=name, service=dump)
    return StackSpec(name=name, services=(service,), jobs=(job,))


def restore(name: str) -> BeginTransfer:
    node, kind = NodeId("idn1"), TransferKind.RESTORE
    return BeginTransfer(id=name, kind=kind, names=(f"{name}_data",), source=node, target=node)


def volume_group(name: str) -> standby_commands.ShapeVolumeGroup:
    return standby_commands.ShapeVolumeGroup(
        id=name,
        node_id=NodeId("idn1"),
        policy=StandbyPolicy(),
        services=(f"{name}_web",),
        changes={f"{name}_db": Change.CREATE},
    )


def world() -> View:
    """The stacks `shop`, `shop_eu` and `bank`, with a service, a job and a config each."""
    view = cluster_of("n1")
    for name in ("shop", "shop_eu", "bank"):
        view = then(view, PutStack(spec=stack(name)), PutConfig(name=f"{name}_motd", data=b"hello"))
        view = then(view, restore(name), volume_group(name))
    return view


VIEW = world()


def about(name: str) -> list[Simple]:
    """A command of each kind for deployers, about this stack."""
    service = VIEW.service_named(f"{name}_web")
    job = VIEW.job_named(f"{name}_dump")
    service_id = service.id if service else ServiceId("")
    job_id = job.id if job else JobId("")
    secret = {"sealed": b"", "digest": b"", "key_id": ""}
    by_service: list[Any] = [
        commands.RemoveService,
        commands.PauseRollout,
        commands.ResumeRollout,
        commands.RollBackService,
        commands.RestartService,
        commands.RetryService,
        partial(commands.SetGrace, grace_s=1.0),
        job_commands.CancelRun,
    ]
    by_job: list[Any] = [
        job_commands.RunJob,
        job_commands.PauseJob,
        job_commands.ResumeJob,
        job_commands.RemoveJob,
    ]
    return [
        PutStack(spec=stack(name)),
        commands.RemoveStack(name=name),
        RollBackStack(name=name, to=1),
        PutService(spec=service_spec(f"{name}_new", stack=name)),
        PutService(spec=service_spec(f"{name}_alone")),
        commands.ScaleService(service_id=service_id, replicas=2),
        *(kind(service_id=service_id) for kind in by_service),
        *(kind(job_id=job_id) for kind in by_job),
        PutConfig(name=f"{name}_new", data=b""),
        commands.RemoveConfig(name=f"{name}_motd"),
        commands.PutSecret(name=f"{name}_key", **secret),
        commands.RemoveSecret(name=f"{name}_key"),
        commands.UseNewest(kind=FileKind.CONFIG, name=f"{name}_motd"),
        PostService(spec=stack(name).services[0], version=Version(0), wording=""),
        DeclareNetwork(network=DeclaredNetwork(use=NetworkUse(name=f"{name}_net"), posted="{}")),
        RemoveNetwork(name=f"{name}_net"),
        ReleaseFile(kind=FileKind.CONFIG, name=f"{name}_motd"),
        restore(name),
        CancelTransfer(id=name),
        standby_commands.MoveVolumeGroup(id=name, node_id=None),
        standby_commands.SeizeVolumeGroup(id=name, epoch=1),
        standby_commands.ReturnVolumeGroup(id=name, epoch=1),
        standby_commands.AcceptLoss(id=name, takeover=1),
        standby_commands.KeepSnapshot(id=name),
        standby_commands.DropSnapshot(id=name, name="kept-1-1"),
        standby_commands.RestoreSnapshot(id=name, name="kept-1-1"),
        volume_commands.ForgetVolumes(node_id=NodeId("idn1"), names=(f"{name}_data",)),
        volume_commands.ForgetVolumes(node_id=NodeId("idn1"), names=(f"{name}_web.1",)),
        volume_commands.BindPaths(
            service=f"{name}_web", slot=1, node_id=NodeId("idn1"), paths=("/srv",)
        ),
    ]


def kind_of(command: Simple) -> str:
    return type(command).__name__


def test_each_command_for_deployers_has_an_example_here() -> None:
    for_deployers = {kind for kind, row in REGISTRY.items() if row.needs is AccessRole.DEPLOY}
    for_deployers -= {PutRegistryLogin, RemoveRegistryLogin}  # they belong to no stack
    for_deployers -= {PutImage, NameImage, RemoveImage}  # see test_images.py
    for_deployers -= {PauseSource, SyncSource}  # see test_git.py
    for_deployers -= {BeginRestores, RenewOpening, CloseRestore}  # see test_copies.py
    for_deployers -= {OpenPreview}  # see test_previews.py
    assert for_deployers == {type(command) for command in about("shop")}


@pytest.mark.parametrize("command", about("shop"), ids=kind_of)
def test_who_may_deploy_one_stack_may_change_all_of_it(command: Simple) -> None:
    check_command(command, "anna", SHOP, VIEW)
    assert list(touched_by(command, VIEW))


@pytest.mark.parametrize("name", ["bank", "shop_eu"])
@pytest.mark.parametrize("place", range(len(about("shop"))))
def test_who_may_deploy_one_stack_may_change_no_other(name: str, place: int) -> None:
    command = about(name)[place]
    limit = "anna may only change shop"
    with pytest.raises(Denied, match=f"{name}, and {limit}|{limit}, not stack {name}"):
        check_command(command, "anna", SHOP, VIEW)
    check_command(command, "anna", Access(role=AccessRole.DEPLOY), VIEW)


@pytest.mark.parametrize("kind", get_args(Simple), ids=lambda kind: kind.__name__)
@pytest.mark.parametrize("role", AccessRole)
def test_each_role_may_propose_what_the_registry_says(role: AccessRole, kind: type) -> None:
    needed = REGISTRY[kind].needs
    assert needed is not AccessRole.VIEW, "who may only look changes nothing"
    for command in (sample(kind), Group(commands=(sample(kind),)), Batch(commands=(sample(kind),))):
        if role is AccessRole.ADMIN or role is needed:
            policy = sample(kind).policy if kind is OpenPreview else None
            check_command(command, "anna", Access(role=role, previews=policy), VIEW)
        else:
            said = f"needs the role {needed.value}, and anna has the role {role.value}"
            with pytest.raises(Denied, match=said):
                check_command(command, "anna", Access(role=role), VIEW)


USES = {
    "secret": {"files": (FileUse(kind=FileKind.SECRET, source="bank_key", target="/k"),)},
    "config": {"files": (FileUse(kind=FileKind.CONFIG, source="bank_motd", target="/m"),)},
    "volume": {"mounts": (Mount(kind=MountKind.VOLUME, source="bank_data", target="/d"),)},
    "service": {"network_service": "bank_web"},
}


@pytest.mark.parametrize("what", USES)
def test_a_service_of_the_stack_uses_nothing_of_another(what: str) -> None:
    """Otherwise its tasks could read what their deployer may not touch."""
    plain = service_spec("shop_new", stack="shop")
    spec = evolve(plain, task=evolve(plain.task, **USES[what]))
    of_job = JobSpec(name="shop_new", stack="shop", service=spec)
    for command in (
        PutService(spec=spec),
        PutStack(spec=StackSpec(name="shop", services=(spec,))),
        PutStack(spec=StackSpec(name="shop", services=(), jobs=(of_job,))),
    ):
        with pytest.raises(Denied, match=f"{what} bank_\\w+ belongs to stack bank"):
            check_command(command, "anna", SHOP, VIEW)


@pytest.mark.parametrize(
    "command",
    [
        PutService(spec=service_spec("bank_new", stack="shop")),
        PutService(spec=service_spec("shop_new", stack="bank")),
        PutService(spec=service_spec("plain")),
        PutStack(spec=evolve(stack("shop"), configs=("bank_motd",))),
        PutStack(spec=evolve(stack("shop"), secrets=("bank_key",))),
        Group(commands=(PutConfig(name="shop_a", data=b""), PutConfig(name="b", data=b""))),
    ],
    ids=["name", "stack", "no stack", "config", "secret", "one of many"],
)
def test_a_foreign_name_is_found_wherever_it_stands(command: commands.Command) -> None:
    with pytest.raises(Denied, match="anna may only change shop"):
        check_command(command, "anna", SHOP, VIEW)


def test_what_is_gone_is_left_to_the_state() -> None:
    """A client repeats a request whose answer was lost, and must get the same answer again."""
    gone = commands.RemoveService(service_id=ServiceId("gone"))
    check_command(gone, "anna", SHOP, VIEW)


def test_a_name_belongs_to_the_longest_stack_that_it_begins_with() -> None:
    names = ["shop_web", "shop_eu_web", "shop_us_web", "shop", "web", "bank_a_b"]
    stacks = [stack_of(name, ("shop",), VIEW) for name in names]
    assert ["shop", "shop_eu", "shop", None, None, "bank"] == stacks


def test_a_foreign_stack_is_named_once() -> None:
    with pytest.raises(Denied, match="anna may only change shop, not stack bank"):
        check_command(PutStack(spec=StackSpec(name="bank", services=())), "anna", SHOP, VIEW)
