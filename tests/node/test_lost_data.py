"""A node whose data must be there says that it is gone, and begins no second cluster."""

import tomllib

import pytest
from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.errors import NotFound
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import KnownManager, Roster
from meshswarm.node.start import StoredRoster, refuse_lost_data
from meshswarm.settings import load_settings


@pytest.fixture
def settings(tmp_path):
    """The settings of the first node of a cluster, before its first start."""
    place = ["--config", f"{tmp_path}/node.toml", "--data-dir", f"{tmp_path}/data"]
    begin = ["cluster", "init", "--name=n1", "--address=10.0.0.1", "--no-start", *place]
    assert main(begin) == 0
    return load_settings(tmp_path / "node.toml", {})


def test_the_first_start_needs_no_data(settings):
    refuse_lost_data(settings, None)


def test_later_an_empty_data_directory_means_that_data_was_lost(settings):
    directory = settings.node.data_dir
    for file in directory.iterdir():
        file.unlink()
    (directory / "lock").touch()
    alone = KnownManager(name="n1", public_key=settings.me.public_key, address="10.0.0.1:4747")
    roster = Roster(role=NodeRole.MANAGER, managers=(alone,))
    for stored in (None, StoredRoster(roster=roster)):
        with pytest.raises(NotFound, match="the data of n1 is gone"):
            refuse_lost_data(settings, stored)
    # The others send it everything, or it needs no log.
    refuse_lost_data(settings, StoredRoster(roster=evolve(roster, managers=(alone, alone))))
    refuse_lost_data(settings, StoredRoster(roster=evolve(roster, role=NodeRole.WORKER)))


def test_clusters_from_files_begin_with_empty_directories(tmp_path):
    assert main(["config", "init", "--node=n1=10.0.0.1:4747", f"--out={tmp_path}"]) == 0
    assert "expects_data" not in tomllib.loads((tmp_path / "n1.toml").read_text())["node"]
