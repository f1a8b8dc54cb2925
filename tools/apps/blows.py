"""The faults that strike the host with an app's data, besides a plain power cut.

Each returns once all hosts are on and connected again.
"""

import time
from collections import Counter
from collections.abc import Callable, Sequence

from tools.apps import claims
from tools.apps.bench import Bench
from tools.apps.observer import Observer
from tools.rig.debian import CannotRun

AWAY_S = 15.0
"""How long a host is cut off or frozen."""

BULK = """
cd /var/lib/meshswarm-volumes/*-mirror/pool/sets
for live in */live; do
    systemd-run --quiet --same-dir sh -c "while dd if=/dev/urandom of=$live/scratch/bulk bs=1M \
        count=512 conv=notrunc status=none; do :; done"
done
"""
"""Keeps writing a large file into the image of each volume group."""

NO_BULK = "rm -f /var/lib/meshswarm-volumes/*-mirror/pool/sets/*/live/scratch/bulk"


def busiest(bench: Bench) -> str:
    """Return the host that has the most volumes with a standby."""
    hosts = Counter(row["node"] for row in bench.rows("volume", "ls") if row["standbys"])
    return str(hosts.most_common(1)[0][0])


def cut_network(bench: Bench, observer: Observer, host: str) -> None:
    """Cut the host off from the other servers, while visitors still reach it."""
    rig, others = bench.site.rig, bench.site.servers.keys() - {host}
    rules = [(host, other) for other in others] + [(other, host) for other in others]

    def filter_links(verb: str) -> None:
        for source, target in rules:  # this table comes before the rules that admit the overlay
            rule = ("-t", "raw", verb, "PREROUTING", "-s", rig.address(source), "-j", "DROP")
            rig.run(target, "iptables", "-w", *rule)

    with observer.visiting(rig.address(host)):
        filter_links("-A")
        time.sleep(AWAY_S)
        filter_links("-D")


def freeze(bench: Bench, _: Observer, host: str) -> None:
    """Pause the host, as its hypervisor may."""
    with bench.site[host].frozen():
        time.sleep(AWAY_S)


def cut_in_bulk(bench: Bench, _: Observer, host: str) -> None:
    """Cut the host's power while large files are written beside its apps."""
    bench.site[host].run(BULK)
    time.sleep(5)
    _cut_until_replaced(bench, host)
    bench.site.boot(host)
    for server in bench.site.servers.values():
        server.run(NO_BULK)


def cut_twice(bench: Bench, _: Observer, host: str) -> None:
    """Cut the host's power, and soon that of its successor, while the first host returns."""
    _cut_until_replaced(bench, host)
    successor = busiest(bench)
    time.sleep(5)
    bench.site[successor].cut_power()
    bench.site.boot(host)
    time.sleep(AWAY_S)
    bench.site.boot(successor)


def _cut_until_replaced(bench: Bench, host: str) -> None:
    def is_replaced(rows: Sequence[claims.Row]) -> bool:
        return all(row["node"] != host for row in rows if row["standbys"] is not None)

    bench.site[host].cut_power()
    if not bench.await_rows(("volume", "ls"), is_replaced):
        raise CannotRun(f"no standby has taken over from {host}")


BLOWS: dict[str, Callable[[Bench, Observer, str], None]] = {
    "network-cut": cut_network,
    "frozen-host": freeze,
    "bulk-cut": cut_in_bulk,
    "second-loss": cut_twice,
}
