"""Our rule among those of the engine and the operator, in a network namespace of its own."""

from contextlib import closing

import pytest

from meshswarm.agent.network import firewall, programs
from meshswarm.agent.network.kernel import Kernel
from tests.support.outlooks import outlook

pytestmark = pytest.mark.chaos

OURS = "-m connmark --mark 0x6d0000/0xff0000 -j ACCEPT"
OPERATORS = "-A DOCKER-USER -s 192.0.2.9/32 -j DROP"
RETURN = "-A DOCKER-USER -j RETURN"


@pytest.mark.parametrize("program", ["iptables-nft", "iptables-legacy"])
@pytest.mark.parametrize("end", [[RETURN], []], ids=["with-return", "without-return"])
def test_our_rule_follows_the_operators_once_and_leaves_no_trace(program, end):
    engines = ["-A FORWARD -j DOCKER-USER", OPERATORS, *end]

    def rules():
        return [line for line in programs.run(program, "-S").splitlines() if line.startswith("-A")]

    def listings():
        programs.run(program, "-w", "-P", "FORWARD", "DROP")
        firewall.admit()
        yield rules()
        for line in ("-N DOCKER-USER", *engines):
            programs.run(program, "-w", *line.split())
        for step in (firewall.admit, firewall.admit, firewall.withdraw):
            step()
            yield rules()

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
