"""A dev cluster gets a node when a task waits for one, and loses it when the task is gone."""

import json
import shlex

import pytest
from attrs import evolve

from meshswarm.cli.pools.providers import DevHosts, Request
from meshswarm.settings import load_settings
from tests.support.dev import dev_cluster, eventually, is_alive, process_service

pytestmark = pytest.mark.slow

ONE_A_NODE = "      placement: {max_replicas_per_node: 1}"


def test_a_pool_of_dev_nodes_grows_and_shrinks(tmp_path):
    with dev_cluster(tmp_path, "--nodes", "1") as dev:
        provider = f"meshswarm node provider dev --data-dir {shlex.quote(str(dev.directory))}"
        offer = ("--cpus", "1", "--memory", "1G", "--runtime", "process", "--label", "kind=spare")
        settings = ("--provider", provider, "--max", "2", "--idle", "1s", *offer)
        dev.run("node", "autoscale", "spare", *settings)
        dev.deploy(process_service(replicas=2, more=ONE_A_NODE))
        eventually(lambda: dev.rows("node", "autoscale", "spare")["running"] == 1)
        (added,) = dev.rows("node", "autoscale", "spare")["nodes"]
        assert "no other node has capacity for its tasks of t_web" == added["why"]
        assert {"n1", added["name"]} == {task["node"] for task in dev.tasks("t_web")}
        pid = dev.nodes()[added["name"]]["pid"]

        hosts, settings_file = DevHosts(dev.directory), dev.directory / "n1" / "node.toml"
        cluster = load_settings(settings_file, {}).cluster.id
        again = Request(cluster=cluster, pool="spare", node=added["name"], token="", runtimes=())
        hosts.add(again)
        hosts.remove(evolve(again, node="n1"))
        assert ([added["name"]], True) == (hosts.names(again), settings_file.exists())

        dev.run("service", "scale", "t_web=1")
        eventually(lambda: not dev.rows("node", "autoscale", "spare")["nodes"])
        assert ["n1"] == [row["name"] for row in dev.rows("node", "ls")]
        assert not is_alive(pid)
        assert not (dev.directory / added["name"]).exists()
        lines = dev.run("events", "--filter", "kind=pool", "-o", "json").splitlines()
        steps = [event for line in lines if (event := json.loads(line)["event"]) != "added"]
        assert ["created", "adding", "ready", "draining", "removing", "removed"] == steps
