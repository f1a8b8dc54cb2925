"""`volume backup` does not save the files of a database while they change."""

import pytest

from meshswarm.actions.volumes.transfers import refuse_running_database
from meshswarm.cli.volumes.saving import back_up
from meshswarm.errors import Conflict
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.task import TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_backup import BackupSource, BackupSpec
from meshswarm.store.commands import PutService
from tests.support.fake_cluster import FakeClient, cluster_of, then, with_task


def with_database(target):
    mounts = (
        Mount(kind=MountKind.VOLUME, source="data", target=target),
        Mount(kind=MountKind.VOLUME, source="dumps", target="/dumps"),
    )
    spec = ServiceSpec(name="db", task=TaskSpec(image="postgres:17", mounts=mounts))
    return with_task(
        then(cluster_of("n1"), PutService(spec=spec)), "db", 1, "n1", TaskState.RUNNING
    )


@pytest.mark.parametrize("target", ["/var/lib/postgresql", "/var/lib/postgresql/data"])
async def test_its_files_are_refused_and_its_dumps_are_not(target, tmp_path):
    view = with_database(target)
    with pytest.raises(Conflict, match="db runs PostgreSQL on data"):
        await back_up(FakeClient(view), BackupSpec(volume="data"), tmp_path / "x.tar", stop=False)
    refuse_running_database(view, BackupSource(node_id=view.find_node("n1").id, volume="dumps"))
