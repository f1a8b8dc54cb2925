"""The facts of hosts, for tests of the plans that install, join and upgrade them."""

from attrs import evolve

from meshswarm.actions.hosts.bundles import pinned
from meshswarm.actions.hosts.facts import PROGRAMS, Facts, HostNode
from meshswarm.actions.hosts.layout import PROGRAM, RELEASES, example_text
from meshswarm.actions.hosts.steps import SoftwareGoal

GOAL = SoftwareGoal(build="0.6.0-new", unit=example_text("meshswarm.service"))
OLD = f"{RELEASES}/0.6.0-old-py3.13"

EMPTY = Facts(
    hostname="a",
    glibc="2.41",
    system="debian 13",
    installer="apt",
    programs=frozenset(program.name for program in PROGRAMS),
    bundles=frozenset({pinned()["python", "x86_64"].folder}),
    has_docker=True,
    docker_runs=True,
)
"""A server with all packages and with Python, but without meshswarm."""


def member_facts(name: str) -> Facts:
    """Return the facts of a host whose node runs the old release."""
    return evolve(
        EMPTY,
        hostname=name,
        node=HostNode(name=name, cluster_id="c1", cluster_name="shop", public_key=name.encode()),
        releases=frozenset({OLD}),
        current=OLD,
        running=OLD,
        is_active=True,
        link=PROGRAM,
        unit="[Unit]\n",
    )


def installed(facts: Facts) -> Facts:
    """Return the facts of this host once its node runs the new release."""
    new = GOAL.release
    return evolve(
        facts,
        releases=facts.releases | {new},
        current=new,
        previous=OLD,
        running=new,
        unit=GOAL.unit_on(facts),
    )
