"""A machine that got its context from a colleague finds out that it needs the tunnel."""

import pytest
from attrs import evolve

from meshswarm.actions.hosts import known
from meshswarm.cli.hosts import over_ssh
from meshswarm.errors import Unavailable
from tests.actions.hosts.test_whole_clusters import FakeHost
from tests.support.planned_hosts import member_facts

CHOSEN = over_ssh.Choices(wheels=None, ssh_config=None, timeout_s=1.0, yes=False, dry_run=True)
HOSTS = [FakeHost(member_facts("a")), FakeHost(evolve(member_facts("new"), node=None))]


@pytest.fixture(autouse=True)
def behind_a_jump_host(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr(known, "is_reached", lambda _: False)


def silent(_):
    raise Unavailable("nobody answers")


def test_the_tunnel_is_kept_if_the_cluster_answers_through_it():
    def ask(work):
        return "health" if known.load("c1").needs_tunnel else silent(work)

    assert "health" == over_ssh._health("c1", HOSTS, CHOSEN, ask)
    assert known.KnownHosts(hosts={"a": "root@a"}, needs_tunnel=True) == known.load("c1")


def test_a_cluster_that_is_down_gets_no_tunnel():
    with pytest.raises(Unavailable):
        over_ssh._health("c1", HOSTS, CHOSEN, silent)
    assert known.KnownHosts() == known.load("c1")
