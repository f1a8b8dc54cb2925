"""An empty folder in place of the one with a task's data is noticed, also by the next agent."""

from meshswarm.agent.runtimes.docker.volumes.known_folders import KnownFolders


def test_only_another_folder_without_files_counts_as_replaced(tmp_path):
    data, disk, file = tmp_path / "data", tmp_path / "disk", tmp_path / "folders.json"

    def is_replaced(is_expected=True):
        return KnownFolders(file).is_replaced(str(data), is_expected=is_expected)

    assert not is_replaced()  # not there: the engine refuses it
    data.mkdir()
    assert not is_replaced(is_expected=False)
    assert not is_replaced()  # the app has written nothing, or has emptied it
    data.rename(disk)
    data.mkdir()
    assert is_replaced()
    (data / "restored").touch()
    assert not is_replaced()
    data.rename(tmp_path / "lost")
    data.mkdir()
    assert is_replaced()
    assert not is_replaced(is_expected=False)  # after `volume forget`
    assert not is_replaced()


def test_a_damaged_file_keeps_no_task_from_starting(tmp_path, caplog):
    (tmp_path / "folders.json").write_text("[1")
    assert not KnownFolders(tmp_path / "folders.json").is_replaced(str(tmp_path), is_expected=True)
    assert "cannot read which folders" in caplog.text
