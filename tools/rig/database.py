"""PostgreSQL with a standby on three hosts, driven as a user does: by a Compose file and commands.

A power cut here pulls the host's cable and kills its processes. Its disk keeps the writes that
were still cached, since all hosts share one kernel.
"""

import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from meshswarm.errors import Unavailable
from meshswarm.model.node import NodeState
from meshswarm.model.volume_group import CopyState, VolumeGroup
from tests.support.dev import Dev, eventually
from tests.support.shop_hosts import view
from tools.rig import postgres
from tools.rig.fleet import Fleet, fleet
from tools.rig.postgres import Write, Writer

NAMES = ("a", "b", "c")
VOLUME = "t_data"

COMPOSE = f"""
services:
  db:
    image: {postgres.IMAGE}
    ports: ["{postgres.PORT}:{postgres.PORT}"]
    stop_signal: SIGINT
    volumes: ["data:{postgres.DATA}"]
    x-meshswarm:
      volumes: {{standby: true}}
volumes:
  data:
"""


class Database:
    """The service `t_db` and its hosts."""

    def __init__(self, hosts: Fleet) -> None:
        self.hosts, self.cli = hosts, Dev(hosts.folder)
        self.dark: set[str] = set()
        """The hosts without power."""

    def deploy(self, compose: str = COMPOSE) -> None:
        """Deploy the service, and wait until it answers and has a whole copy."""
        self.cli.deploy(compose)
        self.rows()
        self.protected()

    def all_ready(self) -> None:
        """Wait until the cluster counts all hosts with power as ready, and only those."""

        def holds() -> bool:
            try:
                nodes = view(self.hosts).nodes.values()
            except Unavailable:
                return False
            ready = (node for node in nodes if node.state is NodeState.READY)
            return {*NAMES} - self.dark == {
                node.name for node in ready if not node.is_shutting_down
            }

        eventually(holds)

    def row(self) -> VolumeGroup:
        """Return the volume group of the database's volume."""
        return next(
            group for group in view(self.hosts).volume_sets.values() if VOLUME in group.names
        )

    def protected(self) -> tuple[str, str, str]:
        """Wait for a whole copy. Return the primary's host, the standby's, and the third."""

        def is_whole() -> bool:
            row = self.row()
            is_settled = row.is_ready and row.takeover is None and not row.dropped
            return is_settled and [CopyState.WHOLE] == [standby.state for standby in row.standbys]

        self.all_ready()
        eventually(is_whole)
        row, nodes = self.row(), view(self.hosts).nodes
        primary, standby = nodes[row.primary].name, nodes[row.standbys[0].node_id].name
        (third,) = {*NAMES} - {primary, standby}
        return primary, standby, third

    def copied(self, write: Write) -> Write:
        """Wait until a standby is in sync, and so has this confirmed write. Return the write."""
        eventually(lambda: bool(self.row().synchronous))
        return write

    def elect(self, host: str) -> None:
        """Let this host's manager lead."""
        if self.cli.rows("cluster", "status")["leader"] != host:
            self.cli.run("cluster", "elect", host)

    def cut_power(self, host: str) -> float:
        """Cut the host's power, and return when that was."""
        self.hosts.rig.unplug(host)
        cut_s = time.monotonic()
        self.hosts.crash(host)
        self.dark.add(host)
        return cut_s

    def power_on(self) -> None:
        """Boot the hosts without power, and wait until they are ready."""
        for host in self.dark:
            self.hosts.rig.plug(host)
        self.hosts.boot(*self.dark)
        self.dark.clear()
        self.all_ready()

    def writer(self, *hosts: str) -> Writer:
        """Return a client of the published port on these hosts."""
        return Writer([self.hosts.rig.address(host) for host in hosts])

    def rows(self) -> set[int]:
        """Return the numbers of all rows, as soon as the database answers."""
        address = self.hosts.rig.address(min({*NAMES} - self.dark))
        answers: list[str | None] = []

        def is_answered() -> bool:
            answers.append(postgres.query(address, "table writes"))
            return answers[-1] is not None

        eventually(is_answered)
        return {int(line) for line in str(answers[-1]).split()}


def more_writes(writer: Writer, count: int = 20) -> Write:
    """Wait until `count` further writes are confirmed, and return the last."""
    wanted = len(writer.confirmed) + count
    eventually(lambda: len(writer.confirmed) >= wanted)
    return writer.confirmed[wanted - 1]


def next_server(writer: Writer, earlier: Write) -> Write:
    """Wait until a server that was started after this write confirms one, and return its first."""
    eventually(lambda: bool(writer.confirmed) and writer.confirmed[-1].server > earlier.server)
    return next(write for write in writer.confirmed if write.server > earlier.server)


@contextmanager
def database_hosts(environment: Mapping[str, str] | None = None) -> Iterator[Database]:
    """Yield three hosts with the default timeouts and PostgreSQL's image. Nothing is deployed.

    Tests strike these hosts again and again. So that each test finds them alike, they do not turn
    unstable after three such blows, which would move the database.
    """
    variables = {"MESHSWARM_LIVENESS_FLAP_DOWNS": "16", **(environment or {})}
    with fleet(*NAMES, environment=variables, has_pools=True) as hosts:
        postgres.put_image(*hosts.engines.values())
        database = Database(hosts)
        database.all_ready()
        yield database
