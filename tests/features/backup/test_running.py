"""`backup run` beside the backups that the cluster begins by itself."""

import asyncio

import pytest

from meshswarm.actions.backups import running
from meshswarm.errors import Conflict
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.store.lookups.backups import backup_under_way
from meshswarm.store.topics.backups import BeginBackup, EndBackup
from tests.features.backup.test_decisions import World
from tests.support.fake_cluster import FakeClient, then
from tests.support.standby_world import stateful


class Outrun(FakeClient):
    """The cluster begins a backup just before each of this client's first proposals."""

    def __init__(self, times):
        super().__init__(World(stateful("db", "data", standby=StandbyPolicy(streams=True))).view)
        self.times = times
        self.on_change = lambda view: then(view, EndBackup(id=backup_under_way(view).id))

    async def propose(self, command):
        if len(self.proposed) < self.times:
            self.view = then(self.view, BeginBackup())
        return await super().propose(command)


def test_a_run_waits_for_several_backups_in_a_row():
    client, told = Outrun(times=2), []
    own = asyncio.run(running.run(client, tell=told.append))
    *others, last = sorted(client.view.backups)
    assert (2, own.id) == (len(others), last)
    assert [f"waiting for the backup {other}" for other in others] == [event.text for event in told]


def test_a_run_gives_up_if_the_backups_never_pause():
    with pytest.raises(Conflict, match="is under way"):
        asyncio.run(running.run(Outrun(times=100)))
