"""The cluster of the tests of standbys."""

import pytest

from tests.cli.volumes.standby_cluster import DB, Cluster


@pytest.fixture
def cluster(tmp_path, capsys):
    return Cluster(tmp_path, capsys)


@pytest.fixture
def guarded(cluster):
    """The service `t_db` runs on n1, and n2 has a mirrored copy of its volume in sync."""
    assert 0 == cluster.deploy(db=DB), cluster.err
    cluster.settle()
    assert ("n1", ("idn2",)) == (cluster.primary, cluster.group.mirror.synchronous)
    return cluster
