"""A read-only mount of /etc/timezone works on a host without that file."""

import pytest

from meshswarm.agent.runtimes.docker.containers import host_files
from meshswarm.model.volume import Mount, MountKind
from tests.docker.ground import DockerGround, started


def mount(**fields):
    usual = {"source": "/etc/timezone", "read_only": True, "create_host_path": False}
    return Mount(kind=MountKind.BIND, target="/zone", **usual | fields)


@pytest.fixture
def etc(tmp_path, monkeypatch):
    monkeypatch.setattr(host_files, "ETC", tmp_path)
    return tmp_path


@pytest.mark.parametrize(
    ("link", "name"),
    [
        ("/usr/share/zoneinfo/Europe/Berlin", "Europe/Berlin"),
        ("../usr/share/zoneinfo/posix/America/Argentina/Salta", "America/Argentina/Salta"),
        ("/opt/own-zone", "Etc/UTC"),
        (None, "Etc/UTC"),
    ],
)
def test_the_zone_is_the_one_to_which_localtime_links(etc, link, name):
    if link:
        (etc / "localtime").symlink_to(link)
    assert name == host_files.zone_name()


def test_only_a_read_only_mount_of_a_missing_file_is_replaced(etc):
    mounts = (mount(), mount(read_only=False), mount(source="/etc/hostname"))
    assert [True, False, False] == list(map(host_files.is_missing, mounts))
    (etc / "timezone").mkdir()  # as Compose leaves it
    assert host_files.is_missing(mount())
    (etc / "timezone").rmdir()
    (etc / "timezone").write_text("Asia/Tokyo\n")
    assert not host_files.is_missing(mount())


@pytest.mark.docker
@pytest.mark.parametrize("selinux", [None, "z"])
async def test_a_trial_passes_and_the_container_reads_the_zone(ground: DockerGround, etc, selinux):
    (etc / "localtime").symlink_to("/usr/share/zoneinfo/Pacific/Chatham")
    spec = ground.spec("sleep 100", mounts=(mount(selinux=selinux),))
    async with ground.running() as runtime:
        assert "" == await runtime.trials.obstacle({"app": spec}, ())
        container = ground.client.containers.get(await started(runtime, spec))
        assert b"Pacific/Chatham\n" == container.exec_run("cat /zone", user="1000").output
        assert 0 != container.exec_run("sh -c 'echo x > /zone'").exit_code
