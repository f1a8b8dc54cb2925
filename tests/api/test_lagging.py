"""The HTTP server of a follower that has not applied the newest entries."""

import pytest

from meshswarm.errors import Unavailable
from meshswarm.model.credential import CredentialKind
from meshswarm.store.topics.credentials import EndCredentials
from tests.api.test_login import bearer, on_port
from tests.support.http_api import new_client, new_secret, on_socket, serving
from tests.support.lag import PATIENT, leader_and_laggard
from tests.support.managers import managers


@pytest.fixture
def cluster_of_three(tmp_path):
    return managers(tmp_path, settings=PATIENT)


async def no_leader():
    raise Unavailable("no leader")


async def test_a_network_can_be_used_as_soon_as_it_is_made(cluster_of_three):
    back = {"Name": "back", "Driver": "overlay"}
    async with cluster_of_three as cluster:
        _, follower = await leader_and_laggard(cluster)
        async with serving(follower) as backend, on_socket(backend) as http:
            assert 201 == (await http.post("/networks/create", json=back)).status_code
            assert 200 == (await http.get("/networks/back")).status_code
            assert 204 == (await http.delete("/networks/back")).status_code
            assert 201 == (await http.post("/networks/create", json=back)).status_code
            assert "back" in [row["Name"] for row in (await http.get("/networks")).json()]
            follower.manager_node.proposals.read = no_leader
            assert 200 == (await http.get("/networks/back")).status_code


async def test_a_server_that_starts_from_an_old_state_takes_no_revoked_token(cluster_of_three):
    async with cluster_of_three as cluster:
        leader, follower = await leader_and_laggard(cluster)
        anna = await new_client(leader, "anna")
        token = await new_secret(leader, anna, CredentialKind.TOKEN)
        ids = tuple((await follower.read()).credentials)
        await leader.propose(EndCredentials(member_id=anna.id, ids=ids))
        async with on_port(follower) as http:
            assert 401 == (await http.get("/_ping", headers=bearer(token))).status_code


async def test_without_a_leader_known_tokens_work_and_others_are_not_called_wrong(cluster_of_three):
    async with cluster_of_three as cluster:
        leader, follower = await leader_and_laggard(cluster)
        token = await new_secret(leader, await new_client(leader, "anna"), CredentialKind.TOKEN)
        await follower.read()
        follower.manager_node.proposals.read = no_leader
        async with on_port(follower) as http:
            assert 200 == (await http.get("/_ping", headers=bearer(token))).status_code
            assert 503 == (await http.get("/_ping", headers=bearer("new"))).status_code
            assert 503 == (await http.get("/login/new")).status_code
            assert 503 == (await http.post("/hooks/git/new")).status_code
