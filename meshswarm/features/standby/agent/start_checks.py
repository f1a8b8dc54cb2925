"""Check regularly whether this node could start the services of a group, and report the result."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence

from meshswarm.agent.volumes.group_gate import CheckStart
from meshswarm.errors import Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume_group import CopyState
from meshswarm.store.assignments import GroupAssignment
from meshswarm.store.handlers.standby.volume_groups import MAX_MESSAGE
from meshswarm.store.topics.volume_groups import ReportStandby, ReportStartCheck

CHECK_AGAIN_S = 60
"""The time between two checks of unchanged services."""

RETRY_S = 5
"""The time before a report that has not arrived, or a check without a result, is repeated."""


class StartChecks:
    """The checks of all volume groups for which this node is a failover candidate."""

    def __init__(
        self,
        me: NodeId,
        check: CheckStart | None,
        propose: Callable[[ReportStartCheck], Awaitable[None]],
    ) -> None:
        self._me, self._check, self._propose = me, check, propose
        self.groups: dict[str, GroupAssignment] = {}
        self._checked: dict[str, Mapping[str, TaskSpec]] = {}
        """The specs of each volume group's last check."""

    def take(self, groups: Sequence[GroupAssignment]) -> None:
        """Note all volume groups that a manager has sent."""
        due = (group for group in groups if group.specs or self._me in group.row.start_obstacles)
        self.groups = {
            assignment.row.id: assignment for assignment in due if self._check is not None
        }

    def holds_back(self, report: ReportStandby) -> bool:
        """Return whether the report would call a new copy complete before the check has ended.

        A planned move could then begin too early. An offer never waits.
        """
        if (one := self.groups.get(report.id)) is None or self._checked.get(report.id) == one.specs:
            return False
        known = one.row.standby(self._me)
        is_new = known is not None and known.state is CopyState.COPYING is not report.state
        return is_new and not report.snapshot

    async def keep_checking(self, assignment: GroupAssignment) -> None:
        """Check one version of a volume group's services until cancelled."""
        assert self._check is not None, "a node without the check takes no volume groups"
        group_id = assignment.row.id
        try:
            while True:
                try:
                    obstacle = (await self._check(assignment.specs, assignment.row.volumes))[
                        :MAX_MESSAGE
                    ]
                except Unavailable:  # the copy's own report says that the engine does not answer
                    self._checked[group_id] = assignment.specs
                    await asyncio.sleep(RETRY_S)
                    continue
                for _ in range(CHECK_AGAIN_S // RETRY_S):
                    await self._report(group_id, obstacle)
                    self._checked[group_id] = assignment.specs
                    await asyncio.sleep(RETRY_S)
        except asyncio.CancelledError:
            self._checked.pop(group_id, None)
            raise
        except Exception:
            # a fault of the check must not keep the copy unused
            self._checked[group_id] = assignment.specs
            raise

    async def _report(self, group_id: str, obstacle: str) -> None:
        one = self.groups.get(group_id)
        if one is not None and one.row.start_obstacles.get(self._me, "") != obstacle:
            await self._propose(ReportStartCheck(id=group_id, node_id=self._me, obstacle=obstacle))
