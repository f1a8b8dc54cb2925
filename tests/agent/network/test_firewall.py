"""Our rule among those of the engine and the operator, in a network namespace of its own."""

import socket
from contextlib import closing

import pytest

from meshswarm.agent.network import kernel as firewall
from meshswarm.agent.network import programs
from meshswarm.agent.network.kernel import Kernel, Links
from meshswarm.model.network import Protocol
from meshswarm.network import rules
from meshswarm.network.ingress import Ingress
from tests.support.outlooks import node, outlook
from tools.rig.rig import raised

pytestmark = pytest.mark.chaos

OURS = "-m connmark --mark 0x6d0000/0xff0000 -j ACCEPT"
OPERATORS = "-A DOCKER-USER -s 192.0.2.9/32 -j DROP"
RETURN = "-A DOCKER-USER -j RETURN"


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
@pytest.mark.parametrize("end", [[RETURN], []], ids=["with-return", "without-return"])
def test_our_rule_follows_the_operators_once_and_leaves_no_trace(program, end):
    engines = ["-A FORWARD -j DOCKER-USER", OPERATORS, *end]

    def listed():
        return [line for line in programs.run(program, "-S").splitlines() if line.startswith("-A")]

    def listings():
        programs.run(program, "-w", "-P", "FORWARD", "DROP")
        firewall.admit()
        yield listed()
        for line in ("-N DOCKER-USER", *engines):
            programs.run(program, "-w", *line.split())
        for step in (firewall.admit, firewall.admit, firewall.withdraw):
            step()
            yield listed()

    before_engine, first, second, last = programs.inside(None, lambda: list(listings()))
    assert [f"-A INPUT {OURS}", f"-A FORWARD {OURS}"] == before_engine
    assert [f"-A INPUT {OURS}", *engines[:2], f"-A DOCKER-USER {OURS}", *end] == first == second
    assert engines == last


def test_an_engine_with_its_own_nftables_table_must_accept_our_mark(tmp_path):
    def problems():
        with closing(Kernel("n1", tmp_path / "key")) as kernel:
            for rule in ("counter", "meta mark & 0xff0000 == 0x6d0000 accept"):
                table = f"table ip docker-bridges {{\n chain forward {{\n {rule}\n }}\n}}\n"
                programs.run("nft", "-f", "-", text=table)
                kernel.doubt()
                kernel.publish(outlook(), [])
                yield list(kernel.problems.values())

    (said,), later = programs.inside(None, lambda: list(problems()))
    assert said.endswith("start dockerd with --bridge-accept-fwmark=0x6d0000/0xff0000")
    assert [] == later


@pytest.mark.parametrize("end", [[], ["-A FORWARD -j DROP"]], ids=["policy", "last-rule"])
def test_containers_pass_iptables_while_the_engine_has_its_own_table(tmp_path, end):
    first, operators = f"-A FORWARD {OURS}", "-A FORWARD -i msbr+ -j ACCEPT"
    marked = "-m comment --comment meshswarm -j ACCEPT"
    bridges = [
        f"-A FORWARD -o msbr+ -m conntrack --ctstate RELATED,ESTABLISHED {marked}",
        f"-A FORWARD -i msbr+ {marked}",
    ]

    def listed():
        return programs.run("iptables-nft", "-S", "FORWARD").splitlines()[1:]

    def listings():
        for line in ("-P FORWARD DROP", operators, *end):
            programs.run("iptables-nft", "-w", *line.split())
        with closing(Kernel("n1", tmp_path / "key")) as kernel:
            for verb in ("add", "add", "delete", "add"):
                programs.run("nft", f"{verb} table ip docker-bridges")
                kernel.doubt()
                kernel.publish(outlook(), [])
                yield listed()
            kernel.clear()
            yield listed()

    admitted, plain = [first, operators, *bridges, *end], [first, operators, *end]
    wanted = [admitted, admitted, plain, admitted, [operators, *end]]
    assert wanted == programs.inside(None, lambda: list(listings()))


def test_an_engine_that_has_lost_its_rules_is_reported_until_it_has_them_again(tmp_path):
    create = ("iptables-nft", "-w", "-N", "DOCKER")

    def problems():
        with closing(Kernel("n1", tmp_path / "key")) as kernel:
            for command in (("true",), create, ("nft", "flush ruleset"), ("true",), create):
                programs.run(*command)
                kernel.doubt()
                kernel.publish(outlook(), [])
                yield [
                    "systemctl restart docker" in problem for problem in kernel.problems.values()
                ]

    assert [[], [], [True], [True], []] == programs.inside(None, lambda: list(problems()))


def test_routing_rules_have_the_protocol_that_networkd_spares_and_leave_no_trace(tmp_path):
    def listings():
        links = Links("n1", tmp_path / "key")
        for step in (lambda: links.keep(outlook(nodes=[node(1), node(2)])), links.remove):
            step()
            rows = programs.listed("ip", "-details", "rule", "show")
            yield {row["priority"]: row["protocol"] for row in rows if 0 < row["priority"] < 1_000}

    assert [{900: "kernel", 901: "kernel"}, {}] == programs.inside(None, lambda: list(listings()))


LIKE_ENGINE = """table ip docker-bridges {
chain forward {
type filter hook forward priority 0; policy drop;
ct state established,related accept
meta mark & 0xff0000 == 0x6d0000 accept
}
}
"""


def test_datagrams_that_get_no_answer_all_pass_an_engine_with_its_own_table():
    with raised("client", "host", "task") as rig:
        target = ((rig.address("task"), 514),)
        port = Ingress(service="log", port=514, protocol=Protocol.UDP, targets=target)
        with rig.entered("host"):
            programs.run("nft", "-f", "-", text=LIKE_ENGINE + rules.host_rules(outlook(), [port]))
        rig.run("host", "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        with rig.entered("task"):
            task = socket.socket(type=socket.SOCK_DGRAM)
        with task, rig.entered("client"), socket.socket(type=socket.SOCK_DGRAM) as client:
            task.bind(target[0])
            task.settimeout(10)
            for number in range(10):
                client.sendto(bytes([number]), (rig.address("host"), 514))
                assert bytes([number]) == task.recv(1)
