"""What a change of a streamed database does with the answer of the node that has examined it."""

from types import SimpleNamespace
from unittest import mock

import pytest
from attrs import evolve

from meshswarm.actions.events import Recorder, ignore
from meshswarm.actions.standby.examination import examine_databases
from meshswarm.errors import Conflict
from meshswarm.mesh.requests import Reply
from meshswarm.model.standby import StandbyPolicy
from tests.support.set_world import SetWorld, stateful

CHANGE = "glibc 2.36 to glibc 2.41"


async def warnings_for(answer, image="db", **options):
    """Give the database a new digest under this name, and return the warnings."""
    world, spec = SetWorld(), stateful("db", "data", standby=StandbyPolicy(streams=True))
    world.deploy(spec)
    node = SimpleNamespace(call=mock.AsyncMock(return_value=Reply(answer)))
    client = SimpleNamespace(
        read=mock.AsyncMock(return_value=world.view), reach=mock.AsyncMock(return_value=node)
    )
    task, record = evolve(spec.task, image=image).pinned(f"sha256:{'1' * 64}"), Recorder(ignore)
    await examine_databases(client, world.view, [evolve(spec, task=task)], record, **options)
    node.call.assert_awaited_once()
    return list(record.result.warnings)


async def test_a_tag_that_has_moved_to_another_glibc_is_refused():
    with pytest.raises(Conflict, match=CHANGE):
        await warnings_for(CHANGE)


@pytest.mark.parametrize("choice", [{"image": "db:trixie"}, {"is_rollback": True}])
async def test_another_glibc_that_a_user_has_chosen_gets_a_warning(choice):
    (warning,) = await warnings_for(CHANGE, **choice)
    assert f"db changes from {CHANGE}" in warning


@pytest.mark.parametrize("answer", ["", None], ids=["the same glibc", "a node of release 0.5"])
async def test_a_moved_tag_passes_unless_the_node_names_a_change(answer):
    assert [] == await warnings_for(answer)
