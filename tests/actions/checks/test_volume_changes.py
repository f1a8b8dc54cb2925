"""Other options for a volume with data are refused before any task stops."""

from pathlib import Path

import pytest

from meshswarm.cli.main import main
from tests.actions.checks.test_volume_warnings import deployed_database
from tests.support.fake_cluster import FakeClient, running

Capture = pytest.CaptureFixture[str]

ON_DISK = "{driver_opts: {type: none, o: bind, device: /disk}}"
ON_OTHER_DISK = ON_DISK.replace("/disk", "/other")
SERVICE = "services: {db: {image: db, volumes: ['NAME:/data']}}"
JOB = "jobs: {dump: {image: db, volumes: ['NAME:/data'], triggers: {manual: true}}}"


class Shop:
    """A stack whose database runs with the plain volume shop_data on n1."""

    def __init__(self, folder: Path) -> None:
        self.file = folder / "compose.yml"
        self.client: FakeClient = deployed_database(self.file)

    def run(self, *arguments: str) -> int:
        return main(list(arguments), self.client.connect)

    def write(self, volume: str, name: str = "data", user: str = SERVICE) -> str:
        text = f"name: shop\n{user}\nvolumes: {{NAME: {volume}}}"
        self.file.write_text(text.replace("NAME", name))
        return str(self.file)

    def deploy(self, volume: str, name: str = "data", user: str = SERVICE) -> int:
        return self.run("deploy", "-d", "--replace", self.write(volume, name, user))

    def settle(self) -> None:
        for _ in range(20):
            self.client.view = running(self.client.view)


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    return Shop(tmp_path)


@pytest.mark.parametrize("command", ["deploy", "plan"])
def test_other_options_are_refused_until_the_volume_is_forgotten(
    shop: Shop, capsys: Capture, command: str
) -> None:
    assert shop.run(command, shop.write(ON_DISK)) == 6
    assert (
        "the volume shop_data exists on n1, and its options cannot change: shop_db has other "
        "values for `device`, `o` and `type`"
    ) in capsys.readouterr().err
    assert shop.client.view.find_service("shop_db").revision == 1
    assert shop.run("volume", "forget", "shop_data", "--node=n1", "--force") == 0
    assert shop.deploy(ON_DISK) == 0


def test_only_the_changed_options_are_named(shop: Shop, capsys: Capture) -> None:
    assert shop.deploy(ON_DISK, "disk") == 0
    shop.settle()
    assert shop.deploy(ON_OTHER_DISK, "disk") == 6
    assert "has other values for `device`\n" in capsys.readouterr().err


def test_changes_that_the_node_accepts_are_not_refused(shop: Shop) -> None:
    assert shop.deploy("{driver: local, labels: {a: b}}") == 0
    assert shop.deploy(ON_DISK, "disk") == 0
    shop.settle()
    for volume in ("{}", ON_DISK, "{external: true, name: shop_disk}", ON_DISK):
        assert shop.deploy(volume, "disk") == 0


def test_options_with_which_no_task_has_run_can_be_corrected(shop: Shop) -> None:
    assert shop.run("service", "rm", "shop_db") == 0
    shop.settle()
    assert shop.deploy(ON_OTHER_DISK) == 0
    assert shop.deploy(ON_DISK) == 0


@pytest.mark.parametrize("option", ["type=nfs", "device=/disk"])
def test_service_update_refuses_them_too(shop: Shop, capsys: Capture, option: str) -> None:
    mount = f"type=volume,source=shop_data,target=/data,volume-opt={option}"
    assert shop.run("service", "update", "-d", "shop_db", "--mount-add", mount) == 6
    assert "the volume shop_data " in capsys.readouterr().err
    assert shop.client.view.find_service("shop_db").revision == 1


@pytest.mark.parametrize("volume", [ON_DISK, "{driver_opts: {type: nfs}}"])
def test_the_volume_of_a_job_is_guarded_too(shop: Shop, capsys: Capture, volume: str) -> None:
    assert shop.deploy("{}", "dumps", JOB) == 0
    assert shop.run("job", "run", "-d", "shop_dump") == 0
    shop.settle()
    assert shop.deploy(volume, "dumps", JOB) == 6
    assert "the volume shop_dumps " in capsys.readouterr().err
