"""Without a quorum, people still see what one manager knows, and are told the way out."""

import shutil
from pathlib import Path

import pytest

from tests.support.managers import OPS_PEER, idle_service, managers, until

Capture = pytest.CaptureFixture[str]


async def test_lists_work_without_a_quorum_and_say_how_old_they_are(
    tmp_path: Path, capsys: Capture
) -> None:
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster:
        leader = await cluster.leads()
        assert leader.manager_node is not None
        await leader.propose(idle_service("web"))
        for other in cluster.members:
            if other is not leader:
                await other.stop()
        await until(lambda: leader.role == "Disconnected")
        assert 7 == await cluster.command("service", "ls")
        said = capsys.readouterr().err
        assert "this manager hears no leader and reaches no quorum" in said
        assert "only if most managers are lost for good" in said
        assert "`meshswarm cluster recover`" in said
        assert 0 == await cluster.command("service", "ls", "--stale", "-o", "name")
        out, said = capsys.readouterr()
        assert "web\n" == out
        assert f"this is what {leader.name} knows: its last change was " in said
        assert 0 == await cluster.command("why", "web", "--stale")
        assert 0 == await cluster.command("config", "ls", "--stale")
        assert 2 == await cluster.command("service", "ls", "--stale", "--watch")


async def test_an_empty_disk_does_not_pass_for_an_empty_cluster(
    tmp_path: Path, capsys: Capture
) -> None:
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster:
        await cluster.leads()
        for member in cluster.members:
            await member.stop()
        shutil.rmtree(tmp_path / "n1")
        wiped = cluster.members[0]
        wiped.start()
        await until(lambda: wiped.manager_node is not None)
        assert 7 == await cluster.command("service", "ls", "--stale")
        assert "n1 has no data yet" in capsys.readouterr().err
