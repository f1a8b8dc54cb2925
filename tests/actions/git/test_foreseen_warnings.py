"""The warnings that a git deploy gives before the cluster has its stack."""

from meshswarm.actions.git.deploying import _warn_ahead
from meshswarm.model.git import GitStack
from meshswarm.store.view_encoding import view_of_slices, view_slices
from tests.support.one_host import Hosts, stack_of


class Reader:
    """A client that returns only the tables that are asked for."""

    def __init__(self, view):
        self._view = view

    async def read(self, *tables):
        return view_of_slices(view_slices(self._view, frozenset(tables) or None))


async def test_the_tasks_that_a_commit_replaces_cause_no_warning():
    hosts, said = Hosts(), []
    hosts.deploy(web="", db="")
    assert len({task.node_id for task in hosts.view.tasks.values()}) == 2
    stack = stack_of(web="network_mode: host", db="network_mode: host")
    await _warn_ahead(Reader(hosts.view), GitStack(name="shop", source="repo"), said.append, stack)
    assert [notice.text.partition(",")[0] for notice in said] == [
        "shop_db was deployed by hand",
        "shop_web was deployed by hand",
    ]
