"""A primary with real pools, whose reports go straight into a state."""

import asyncio
import time
from types import SimpleNamespace

from attrs import evolve

from meshswarm.features.standby.agent.mirrored.primaries import MirrorPrimaries
from meshswarm.features.standby.agent.old_pool.conversions import Conversions
from meshswarm.features.standby.agent.old_pool.filler import ImageFiller
from meshswarm.features.standby.agent.old_pool.groups import OldPrimaries, leave_old_pool
from meshswarm.model.volume_group import Conversion, TakeoverKind
from meshswarm.store.topics.volume_groups import BeginTakeover, NoteStopped
from tests.support.builders import commit
from tests.support.patience import PATIENCE_S


class ConvertingNode:
    """The primary of one group in `view`. `settings` are those of its agent."""

    def __init__(self, host, view, group_id, **settings):
        self.host, self.view, self.group_id = host, view, group_id
        self.me = self.row.primary
        self.pool, self.mirrors = host.pool(self.me, **settings), host.mirrors(self.me, **settings)
        self.filler = ImageFiller(self.me, self.pool, self.mirrors)
        self.stops = 0
        """How often the tasks were stopped."""

    @property
    def row(self):
        return self.view.volume_sets[self.group_id]

    def rows(self):
        return self.view.volume_sets

    def do(self, command):
        applied = commit(self.view, command)
        assert applied.outcome.error is None
        self.view = applied.view

    async def work(self):
        """Do the primary's work as a new process would, and commit and return its report."""
        if self.row.mirror is None:
            report = await OldPrimaries(self.me, self.pool, self.mirrors).work(self.row)
        else:
            await leave_old_pool(self.me, self.pool, self.mirrors, self.row)
            report = await MirrorPrimaries(self.me, self.mirrors, self.rows, int, None).work(
                self.row
            )
        if report is not None:
            self.do(report)
        return report

    async def convert(self, before_stop=lambda: None):
        """Convert the group, or go on with that. Return once it is set up, converted or not."""

        async def propose(report):
            self.do(report)
            if self.row.conversion and self.row.conversion.is_copied and not self.row.takeover:
                await self.work()  # an earlier stop has hidden the volumes
                before_stop()
                self.stops += 1
                self.do(BeginTakeover(id=self.group_id, kind=TakeoverKind.CONVERSION))
                self.do(NoteStopped(id=self.group_id, takeover=self.row.takeovers))

        row = evolve(self.row, conversion=self.row.conversion or Conversion(began_ms=1))
        self.view = evolve(self.view, volume_sets=self.view.volume_sets.set(row.id, row))
        parts = self.pool, self.filler, self.mirrors, self.rows
        conversions = Conversions(self.me, *parts, lambda: time.monotonic_ns() // 10**6, propose)
        async with asyncio.timeout(4 * PATIENCE_S):
            await conversions.convert(row.id)
        await self.work()

    async def convert_retained(self, staying=()):
        request = SimpleNamespace(body=[*staying])
        return [chunk.body async for chunk in self.filler.convert_retained(request)]
