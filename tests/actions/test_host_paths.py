"""A deploy finds the host that has a service's data, and says what co-locates services."""

from types import SimpleNamespace

import pytest

from meshswarm.actions.checks.colocation import check_colocation, warn_of_apart
from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.host_paths import locate
from meshswarm.errors import Conflict, Unavailable
from meshswarm.mesh.requests import Reply
from meshswarm.store.commands import PutStack
from tests.support.one_host import Hosts, docker_node, on, stack_of

DB = "volumes: ['/srv/db:/data']"
SUBNET = "networks: {default: {ipam: {config: [{subnet: 172.28.5.0/24}]}}}"


class Disks:
    """A client whose nodes have this content at each path, or at the named paths."""

    def __init__(self, hosts, **content):
        self.hosts, self.content = hosts, content

    async def reach(self, node_id):
        name = self.hosts.view.nodes[node_id].name
        here = self.content.get(name, "nothing")
        if here == "silent":
            raise Unavailable("no session")

        async def call(_method, paths, timeout_s):
            kinds = [here if isinstance(here, str) else here.get(path, "nothing") for path in paths]
            return Reply(
                [{"content": kind, "identity": self.content.get("host", name)} for kind in kinds]
            )

        return SimpleNamespace(call=call)


async def deployed(content, **services):
    """The cluster after a deploy onto hosts with that content, and what the deploy said."""
    hosts, said, stack = Hosts(), [], stack_of(**services)
    located = await locate(Disks(hosts, **content), hosts.view, stack.services, (), said.append)
    for command in (
        *located.commands,
        PutStack(spec=type(stack)(name="shop", services=located.specs)),
    ):
        assert hosts.propose(command).error is None
    hosts.settle()
    return hosts, "\n".join(map(str, said))


@pytest.mark.parametrize(
    "content", [{"c": "data"}, {"a": "empty", "b": "empty", "c": "data"}, {"c": "empty"}]
)
async def test_a_service_starts_where_its_path_has_content_or_was_prepared(content):
    hosts, said = await deployed(content, db=DB)
    assert (hosts.where(), said) == ({"c"}, "note: shop_db.1 starts on c, which has /srv/db")


async def test_colocated_services_follow_the_data_of_one_of_them():
    web = "volumes: ['/srv/db/uploads:/up']"
    hosts, _ = await deployed({"b": {"/srv/db": "data"}}, db=DB, web=web)
    assert hosts.where() == {"b"}


async def test_a_path_that_all_hosts_fill_does_not_hide_the_one_with_data():
    logs = {"/var/log": "data"}
    content = {"a": logs, "b": logs | {"/srv/db": "data"}, "c": logs}
    hosts, _ = await deployed(content, db="volumes: ['/srv/db:/data', '/var/log:/log']")
    assert hosts.where() == {"b"}


async def test_the_user_chooses_between_several_hosts_with_data():
    content = {"a": "data", "c": "data"}
    with pytest.raises(Conflict, match="several nodes have data for shop_db: /srv/db on a and c"):
        await deployed(content, db=DB)
    hosts, _ = await deployed(content, db=f"{DB}, {on('c')}")
    assert hosts.where() == {"c"}
    hosts, _ = await deployed(content, db=f"{DB}, deploy: {{replicas: 2}}")
    assert hosts.where() == {"a", "c"}


async def test_nodes_on_one_host_see_one_folder():
    hosts, said = await deployed(dict.fromkeys("abc", "data") | {"host": "one"}, db=DB)
    assert (len(hosts.where()), said) == (1, "")


async def test_data_that_a_constraint_excludes_and_a_silent_node_are_named():
    _, said = await deployed({"a": "data", "c": "silent"}, db=f"{DB}, {on('b')}")
    assert "warning: c could not say what lies at /srv/db" in said
    assert "cannot run on a, where /srv/db has content: on b that path begins empty" in said


async def test_a_socket_with_any_name_binds_nobody():
    hosts, _ = await deployed(dict.fromkeys("abc", "special"), db="volumes: ['/srv/agent:/agent']")
    assert not hosts.view.held_volumes


async def test_nobody_is_asked_about_a_path_whose_node_is_known():
    hosts, _ = await deployed({"c": "data"}, db=DB)
    located = await locate(None, hosts.view, stack_of(db=DB).services, (), None)
    assert located.commands == ()
    assert "paths of the host bind shop_db (/srv/db) to c;" in checked(hosts, db=DB)


def checked(hosts, top="", name="shop", **services):
    said = []
    check_colocation(hosts.view, stack_of(top, name, **services).services, (), said.append)
    return "\n".join(map(str, said))


def test_a_deploy_says_who_is_kept_with_whom_and_who_is_bound():
    said = checked(Hosts(), db=DB, web=DB, other="")
    assert "shop_db and shop_web are kept on one node, since they share the path /srv/db" in said
    assert "bind shop_db (/srv/db) to the node of its first start and shop_web (/srv/db)" in said
    assert checked(Hosts(docker_node("a")), db=DB, web=DB) == ""


@pytest.mark.parametrize(
    ("web", "db", "against"),
    [
        (on("a"), on("b"), "no node suits all of them .shop_db: node.hostname==b; shop_web"),
        ("x-meshswarm: {placement: {anti_affinity: [db]}}", "", "shop_web must keep apart"),
        ("deploy: {replicas: 2, placement: {max_replicas_per_node: 1}}", "", "spreads shop_web"),
    ],
)
def test_rules_that_forbid_one_node_are_refused(web, db, against):
    with pytest.raises(Conflict, match=f"must run on one node, since .*; but .*{against}"):
        checked(Hosts(), SUBNET, web=web, db=db)


def test_a_network_by_hand_is_refused_if_another_stack_is_pinned_elsewhere():
    hosts, top = Hosts(), "networks: {proxy: {external: true}}"
    hosts.deploy(top, "edge", proxy=f"networks: [proxy], {on('b')}")
    with pytest.raises(Conflict, match="edge_proxy and shop_web must run on one node"):
        checked(hosts, top, web=f"networks: [proxy], {on('c')}")


def test_a_colocation_is_refused_if_the_data_is_on_two_nodes_or_on_an_excluded_one():
    hosts, volumes = Hosts(), "volumes: {one: {}, two: {}}"
    one, two = "volumes: ['one:/data']", "volumes: ['two:/data']"
    hosts.deploy(volumes, db=f"{one}, {on('a')}", cache=f"{two}, {on('b')}")
    with pytest.raises(Conflict, match=r"several nodes \(shop_one on a; shop_two on b\)"):
        checked(hosts, f"{volumes}\n{SUBNET}", db=one, cache=two)
    with pytest.raises(Conflict, match=r"exclude the node of their data \(shop_one on a\)"):
        checked(hosts, f"{volumes}\n{SUBNET}", db=one, cache=on("b"))


def test_a_stack_that_runs_apart_already_can_still_be_released():
    hosts, services = Hosts(), {"web": on("a"), "db": on("b")}
    hosts.deploy(SUBNET, **services)
    assert checked(hosts, SUBNET, **services).startswith("warning: shop_db and shop_web must run")


def test_services_that_a_new_label_colocates_are_named_while_they_run_apart():
    hosts, said, host = Hosts(), [], "network_mode: host"
    hosts.deploy(web=f"{host}, x-meshswarm: {{placement: {{together: false}}}}", db=host)
    hosts.deploy(web=host, db=host)
    warn_of_apart(hosts.view, "shop", said.append)
    assert "`meshswarm service restart shop_db shop_web` joins them" in str(said[0])


@pytest.mark.parametrize(
    ("top", "services", "warning"),
    [
        ("", {"proxy": "volumes: ['/var/run/docker.sock:/s:ro']"}, "mounts /var/run/docker.sock"),
        ("", {"logs": "volumes: ['/var/lib/docker/containers/:/c:ro']"}, "only the containers of"),
        ("", {"web": f"{DB}, deploy: {{replicas: 2}}"}, "each host has its own files there"),
    ],
)
def test_what_stays_within_one_host_is_warned_of(top, services, warning):
    (line,) = [line for line in checked(Hosts(), top, **services).splitlines() if "warning" in line]
    assert warning in line


def test_a_service_that_reads_the_path_of_another_stack_is_told_how_to_join_it():
    hosts, player = Hosts(), "volumes: ['/mnt/media:/media:ro']"
    hosts.deploy("", "arr", tv=f"volumes: ['/mnt/media/tv:/tv'], {on('c')}")
    assert "mounts /mnt/media/tv, where arr_tv keeps data" in checked(hosts, player=player)
    joined = f"{player}, x-meshswarm: {{placement: {{affinity: [arr_tv]}}}}"
    assert checked(hosts, player=joined) == ""
    hosts.deploy(player=joined)
    assert hosts.where() == {"c"}


@pytest.mark.parametrize(
    ("old", "new", "said"),
    [
        ("/srv/db", "/srv/bd", "the new path /srv/bd at /data, without the data in /srv/db,"),
        ("data", "/srv/db", "the new path /srv/db at /data, without the data in shop_data,"),
        ("/srv/db", "data", "the new volume shop_data at /data, without the data in /srv/db,"),
    ],
)
def test_another_path_in_place_of_one_with_data_is_warned_of(old, new, said):
    hosts, top = Hosts(), "volumes: {data: {}}"
    hosts.deploy(top, db=f"volumes: ['{old}:/data']")
    changed = stack_of(top, db=f"volumes: ['{new}:/data']")
    (warning,) = effect_of(hosts.view, changed.services).left
    assert said in warning


def test_a_global_service_sees_every_engine():
    assert checked(Hosts(), agent="volumes: ['/run/docker.sock:/s'], deploy: {mode: global}") == ""
