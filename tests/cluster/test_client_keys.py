"""Clients that the state names: each may do what its row says, until the row is removed."""

from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest

from meshswarm.client import Client, connected
from meshswarm.errors import Denied, Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.file import PATH_LABEL, UNDATED_LABEL, FileKind
from meshswarm.store.commands import PutConfig, PutService
from meshswarm.store.topics.members import PutClientKey, RemoveMember
from meshswarm.store.view import Table
from tests.support.builders import service_spec
from tests.support.managers import Managers, managers, until

ADMIN, ANNA = keys.generate(), keys.generate()
KNOWN = Peer(name="admin", role=PeerRole.CLIENT, public_key=ADMIN.public)


@asynccontextmanager
async def client(cluster: Managers, pair: KeyPair) -> AsyncIterator[Client]:
    peers = [member.peer for member in cluster.members]
    async with connected(pair, name="me", managers=peers) as made:
        yield made


async def let(admin: Client, cluster: Managers, access: Access) -> None:
    """Give Anna this access, and wait until every manager knows it."""
    await admin.propose(PutClientKey(name="anna", public_key=ANNA.public, access=access))

    def is_known() -> bool:
        endpoints = [member.endpoint for member in cluster.members if member.endpoint]
        peers = [endpoint._site.allowed.get(ANNA.id) for endpoint in endpoints]
        return all(peer is not None and peer.access == access for peer in peers)

    await until(is_known)


def knows_anna(manager) -> bool:
    return ANNA.id in manager.endpoint._site.allowed


async def test_a_client_may_do_what_its_row_says_until_it_is_removed(tmp_path: Path) -> None:
    async with managers(tmp_path, clients=(KNOWN,)) as cluster:
        await cluster.leads()
        async with client(cluster, ADMIN) as admin:
            await let(admin, cluster, Access(role=AccessRole.VIEW))
            async with client(cluster, ANNA) as anna:
                assert {"anna"} <= {row.name for row in (await anna.read()).members.values()}
                with pytest.raises(
                    Denied, match="needs the role deploy, and anna has the role view"
                ):
                    await anna.propose(PutConfig(name="shop_motd", data=b""))

                await let(admin, cluster, Access(role=AccessRole.DEPLOY, stacks=("shop",)))
                await anna.propose(PutConfig(name="shop_motd", data=b""))
                with pytest.raises(Denied, match="anna may only change shop"):
                    await anna.propose(PutConfig(name="bank_motd", data=b""))

                watch = anna.watch(Table.CONFIGS)
                await anext(watch)
                await admin.propose(RemoveMember(member_id=ANNA.id))
                # A connection can end before its last words arrive. The watch then dials again.
                with pytest.raises(Denied, match=r"the key of anna was removed|no manager knows"):
                    await anext(watch)
                await until(lambda: not any(map(knows_anna, cluster.members)))
                with pytest.raises(Denied, match="no manager knows the key of this client"):
                    await anna.read(Table.CONFIGS)
                for member in cluster.members:
                    assert member.endpoint is not None
                    member.endpoint.admit_joiners(True)
                with pytest.raises((Denied, Unavailable)):
                    await anna.read(Table.CONFIGS)
            with pytest.raises(Denied, match="can never return"):
                await let(admin, cluster, Access())


async def test_the_role_view_gets_no_value_of_a_variable_by_any_way_of_reading(tmp_path):
    def put(value):
        return PutService(spec=service_spec("db", replicas=0, environment={"PASSWORD": value}))

    async with managers(tmp_path, clients=(KNOWN,)) as cluster:
        await cluster.leads()
        async with client(cluster, ADMIN) as admin:
            await admin.propose(put("hunter1"))
            await let(admin, cluster, Access(role=AccessRole.VIEW))
            async with client(cluster, ANNA) as anna, aclosing(anna.watch()) as watch:
                seen = [await anext(watch)]
                await admin.propose(put("hunter2"))
                while seen[-1].service_named("db").revision < 2:
                    seen.append(await anext(watch))
                service = seen[-1].service_named("db")
                seen += [await anna.read(), await anna.row(Table.SERVICES, service.id)]
            assert service.spec.task.environment == {"PASSWORD": "(hidden)"}
            assert "hunter" not in repr(seen)
            assert "hunter2" in repr(await admin.read())


@pytest.mark.parametrize(
    "access", [Access(role=AccessRole.VIEW), Access(role=AccessRole.DEPLOY, stacks=("stage",))]
)
async def test_small_keys_get_no_file_of_a_project_by_any_way_of_reading(tmp_path, access):
    def put(content):
        labels = {PATH_LABEL: ".", UNDATED_LABEL: f"the digest of {content}"}
        return PutConfig(name="shop_.0a1b2c3d.seed", data=content.encode(), labels=labels)

    async with managers(tmp_path, count=1, clients=(KNOWN,)) as cluster:
        await cluster.leads()
        async with client(cluster, ADMIN) as admin:
            await admin.propose(put("hunter1"))
            await let(admin, cluster, access)
            async with client(cluster, ANNA) as anna, aclosing(anna.watch()) as watch:
                seen = [await anext(watch)]
                await admin.propose(put("hunter2"))
                await admin.propose(PutConfig(name="stage_motd", data=b"welcome"))
                while "stage_motd" not in seen[-1].configs:
                    seen.append(await anext(watch))
                assert seen[-1].configs["stage_motd"].data == b"welcome"
                seen += [await anna.read(), await anna.row(Table.CONFIGS, put("").name)]
                seen += await anna.files(FileKind.CONFIG)
            assert "hunter" not in repr(seen)
            assert (await admin.row(Table.CONFIGS, put("").name)).data == b"hunter2"
