"""A trial finds what a real start would fail at, and leaves nothing behind."""

import pytest

from meshswarm.agent.runtimes.docker.containers import trials
from meshswarm.errors import Unavailable
from meshswarm.model.network import NetworkUse, Port
from meshswarm.model.volume import Mount, MountKind
from tests.docker.ground import DockerGround, refusal

pytestmark = pytest.mark.docker


def bind(source, **fields):
    return Mount(kind=MountKind.BIND, source=str(source), target="/bound", **fields)


def volume(name, **fields):
    return Mount(kind=MountKind.VOLUME, source=name, target=f"/{name}", **fields)


def device(path):
    return {"devices": [{"source": path, "target": "/dev/own", "permissions": "rwm"}]}


async def obstacle(ground, spec, moving=()):
    async with ground.running() as runtime:
        return await runtime.trials.obstacle({"app": spec}, moving)


@pytest.mark.parametrize(
    "changes",
    [
        {"mounts": (bind("/etc/no-timezone", read_only=True, create_host_path=False),)},
        {"mounts": (bind("/etc/no-timezone", selinux="z", create_host_path=False),)},
        {"mounts": (volume("no-such-volume", external=True),)},
        {"options": {"runtime": "no-such-runtime"}},
        {"options": {"logging": {"driver": "no-such-driver"}}},
        {"options": {"cpuset": "4000"}},
        {"image": "no-such-image:1", "pull_policy": "never"},
        {"platform": "linux/s390x", "pull_policy": "never"},
    ],
)
async def test_a_trial_fails_with_the_words_of_a_real_start(ground: DockerGround, changes):
    spec = ground.spec("true", **changes)
    assert await obstacle(ground, spec) == f"app: {(await refusal(ground, spec)).message}"


async def test_a_missing_device_is_found_although_the_engine_looks_only_at_the_start(ground):
    spec = ground.spec("true", options=device("/dev/no-such-device"))
    assert "app: there is no device /dev/no-such-device" in await obstacle(ground, spec)
    assert "/dev/no-such-device" in (await refusal(ground, spec)).message


async def test_an_image_of_another_architecture_needs_an_emulator(ground, monkeypatch, tmp_path):
    monkeypatch.setattr(trials.platform, "machine", lambda: "s390x")
    monkeypatch.setattr(trials, "EMULATORS", tmp_path)
    assert "and this node is s390x" in await obstacle(ground, ground.spec("true"))
    (tmp_path / "qemu-x86_64").touch()
    assert "" == await obstacle(ground, ground.spec("true"))


async def test_a_trial_needs_nothing_of_the_cluster_and_leaves_nothing(ground, tmp_path):
    name = f"data-{ground.cluster}"
    spec = ground.spec(
        "true",
        mounts=(volume(name, external=True), volume(f"{name}-2"), bind(tmp_path / "new")),
        networks=(NetworkUse(name="absent"),),
        ports=(Port(target=80),),
        pid_service="other",
        pull_policy="always",
        options=device("/dev/null") | {"hostname": "{{.Node.Hostname}}"},
    )
    assert "" == await obstacle(ground, spec, moving=[name])
    mine = {"label": f"io.meshswarm.cluster={ground.cluster}"}
    assert [] == ground.client.containers.list(all=True, filters=mine)
    assert [] == ground.client.volumes.list(filters={"name": name})
    assert not (tmp_path / "new").exists()


async def test_any_engine_can_start_a_task_with_a_folder_inside_a_folder_of_the_project(ground):
    inner = volume(name := f"site-{ground.cluster}", project_path="site", subpath="inner")
    assert "" == await obstacle(ground, ground.spec("true", mounts=(inner,)), moving=[name])


async def test_a_silent_engine_gives_no_verdict(ground, tmp_path):
    ground.host = f"unix://{tmp_path}/no-engine"
    with pytest.raises(Unavailable):
        await ground.runtime().trials.obstacle({"app": ground.spec("true")}, ())
