"""Each method of an agent is refused to clients whose role is too low, and to workers."""

import pytest
from attrs import evolve

from meshswarm import __version__
from meshswarm.errors import Denied
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.access import AccessRole
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.node.leader_features import METHODS
from meshswarm.store.commands import RegisterNode
from tests.cluster.test_refusals import PAIRS, WORKER, dropped, link_of, propose, undisturbed
from tests.support.patience import PATIENCE_S
from tests.support.samples import sample

LOWEST_ROLE = {
    AccessRole.VIEW: (
        "backup.list disk.list image.inventory registry.copies standby.asides standby.status "
        "project.look copy.list_replaced standby.snapshot_sizes kept_logs.list kept_logs.read "
        "overlay.round_trips kept_logs.list_copies kept_logs.read_copy"
    ),
    AccessRole.DEPLOY: (
        "backup.make backup.read backup.remove build.put build.run disk.remove image.export "
        "image.fetch image.put paths.look project.halt project.remove project.resume "
        "registry.check copy.read_opened copy.remove_replaced standby.examine "
        "restore.discard restore.put restore.stage standby.remove_aside "
        "folder.apply folder.look folder.return folder.upload"
    ),
    AccessRole.ADMIN: (
        "disk.build_cache image.tidy overlay.try repository.check repository.open "
        "standby.convert_retained project.check project.depart project.name_images"
    ),
    None: (
        "backup.keep entry.answering entry.counts image.offer image.read load.command load.usage "
        "repository.discard repository.execute repository.fetch repository.save repository.unlock "
        "image.keep registry.digest registry.prefetch entry.answers repository.release "
        "transfer.describe transfer.send transfer.work copy.read standby.follow repository.ship"
    ),
}
"""The methods by the lowest role that may use them. Those under None are for no client."""

FOR_WORKERS = {"backup.make", "image.offer", "image.read", "transfer.describe", "transfer.send"}
FOR_WORKERS |= {"standby.follow", "copy.read", "entry.answering"}


def callers():
    """Yield the keys of each caller, with the refusal that it gets for each forbidden method."""
    yield WORKER, dict.fromkeys(METHODS.keys() - FOR_WORKERS, "is not for the worker w1")
    for role, pair in PAIRS.items():
        refusals = {
            name: f"needs the role {needed.value}" if needed else "is not for the client"
            for needed, names in LOWEST_ROLE.items()
            if needed is None or not role.includes(needed)
            for name in names.split()
        }
        yield pair, refusals


def test_each_method_needs_the_role_that_is_listed_here():
    listed = {name: role for role, names in LOWEST_ROLE.items() for name in names.split()}
    assert listed == {name: row.need and row.need.role for name, row in METHODS.items()}
    assert {name for name, row in METHODS.items() if row.check_worker} == FOR_WORKERS


async def test_a_manager_refuses_and_counts_each_method_for_a_lower_role(tmp_path):
    async with undisturbed(tmp_path) as (_, leader):
        described = NodeDescription(meshswarm_version=__version__)
        row = evolve(sample(RegisterNode), node_id=WORKER.id, name="w1", address="")
        await propose(leader, evolve(row, role=NodeRole.WORKER, description=described))
        refused = 0
        for pair, refusals in callers():
            async with link_of(pair, leader) as link:
                agent = NodeLink(WORKER.id, link)
                for name, said in refusals.items():
                    with pytest.raises(Denied, match=said):
                        await agent.call(name, timeout_s=PATIENCE_S)
                    with pytest.raises(Denied, match=said):
                        async with agent.stream(name) as chunks:
                            await anext(chunks)
                    refused += 2
        assert refused == dropped(leader, "not_allowed") > 0
