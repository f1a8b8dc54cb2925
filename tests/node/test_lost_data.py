"""A node whose data must be there says that it is gone, and begins no second cluster."""

import pytest
from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.errors import NotFound
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import KnownManager, Roster
from meshswarm.node.start import StoredRoster, note_first_start, refuse_lost_data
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


def from_files(folder, managers):
    nodes = [f"--node=n{number}=10.0.0.{number}:4747" for number in range(1, managers + 1)]
    assert main(["config", "init", *nodes, f"--out={folder}", "--force"]) == 0
    return load_settings(folder / "n1.toml", {"MESHSWARM_NODE_DATA_DIR": f"{folder}/data"})


def test_the_only_manager_of_a_file_begins_its_cluster_only_once(tmp_path):
    settings = from_files(tmp_path, 1)
    refuse_lost_data(settings, None)
    note_first_start(settings)
    with pytest.raises(NotFound, match="the data of n1 is gone"):
        refuse_lost_data(settings, None)
    refuse_lost_data(from_files(tmp_path, 1), None)  # another cluster in the same folder


def test_one_of_three_managers_gets_its_data_from_the_others(tmp_path):
    note_first_start(settings := from_files(tmp_path, 3))
    refuse_lost_data(settings, None)
