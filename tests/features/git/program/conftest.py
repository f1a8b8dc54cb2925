import pytest

from meshswarm.features.git.program.clone import Clone
from meshswarm.model.git import Login
from tests.support.git_server import git_server


@pytest.fixture
def server(tmp_path):
    with git_server(tmp_path) as server:
        yield server


@pytest.fixture
def clone(server, tmp_path):
    return Clone(tmp_path / "clone", server.url("git"), Login())
