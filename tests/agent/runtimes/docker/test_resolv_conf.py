"""Which containers get a resolv.conf from their node, and what it says."""

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.docker.containers.host_files import add, if_missing, text_of, without
from meshswarm.agent.runtimes.docker.engine.connection import traits_of
from meshswarm.model.network import NetworkUse
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume import Mount, MountKind
from meshswarm.network.attachment import SPANS

BACK = NetworkUse(name="back", internal=True, endpoint={SPANS: True})
OPTIONS = {"dns": ["10.208.16.4", "10.208.16.8"], "dns_opt": ["timeout:3"], "dns_search": ["shop"]}
SPEC = TaskSpec(image="db", networks=(BACK,), options=OPTIONS)


def engine(version):
    return traits_of({"LoggingDriver": "local", "ServerVersion": version}, "1.41")


@pytest.mark.parametrize("version", ["20.10.24+dfsg1", "25.0.5", "26.1.2"])
def test_the_own_node_is_asked_before_an_engine_that_may_pass_nothing_on(version):
    servers = "nameserver 10.208.16.4\nnameserver 127.0.0.11\n"
    assert f"{servers}search shop\noptions timeout:3 ndots:0\n" == text_of(SPEC, engine(version))


@pytest.mark.parametrize("version", ["26.1.3", "26.1.5+dfsg1", "29.0.0-rc.1", "dev"])
def test_other_engines_keep_their_own_file(version):
    assert "" == text_of(SPEC, engine(version))


def test_a_task_that_lacks_its_file_gets_a_warning(tmp_path):
    (warning,) = if_missing(SPEC, engine("20.10.24"), tmp_path)
    assert "files_dir" in warning
    assert () == if_missing(SPEC, engine("28.0.0"), tmp_path)
    add({"Mounts": []}, SPEC, engine("20.10.24"), tmp_path)
    assert () == if_missing(SPEC, engine("20.10.24"), tmp_path)


def test_the_copy_of_an_ended_task_keeps_only_the_users_mounts(tmp_path):
    own = {"Source": "/srv/resolv.conf", "Target": "/etc/resolv.conf"}
    add(host := {"Mounts": [own]}, SPEC, engine("20.10.24"), tmp_path / "t1")
    assert [own] == without(host, "t1")["Mounts"] != host["Mounts"]


@pytest.mark.parametrize(
    "fields",
    [
        {"networks": (BACK, NetworkUse(name="front"))},
        {"networks": (evolve(BACK, endpoint={}),)},
        {"mounts": (Mount(kind=MountKind.BIND, source="/srv/own", target="/etc/resolv.conf"),)},
    ],
)
def test_a_task_with_another_way_to_its_names_gets_no_file(fields):
    assert "" == text_of(evolve(SPEC, **fields), engine("20.10.24"))
