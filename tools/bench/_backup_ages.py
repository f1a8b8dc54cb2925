"""Time backups and restores on a real node, with a new repository and with old ones.

`backup run`, `backup ls` and `backup restore` are the commands, with one volume of which 1 % has
changed. `wal restore` has the steps of a restore of PostgreSQL to a time that read or write the
repository: a last shipment, the listing of the WAL, and the fetching of one batch. Its base is
fetched like a volume, and the replay does not depend on the repository.
"""

import asyncio
import os
import statistics
import time
from contextlib import ExitStack
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.features.backup.agent.fetching import _restore
from meshswarm.features.backup.decide.snapshots import MANY_SUPERSEDED, MARK
from meshswarm.features.backup.decide.wal import DAY_MS, Batch
from meshswarm.features.backup.repository import save_path, snapshots
from meshswarm.features.backup.restic import Restic
from meshswarm.model.backup import Keep, Part, PartKind
from meshswarm.model.backup_messages import Repository
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.lookups.backups import find_plan
from tests.support.docker_engine import IMAGE, require
from tools.bench._aged_repository import SHIPMENTS_A_DAY, AgedRepository
from tools.bench.lab import Lab, cluster, emit, say

MB, SEGMENT_BYTES = 10**6, 16 << 20
PASSPHRASE = "the passphrase of the benchmark"
LONGEST_S = 900.0
STEPS = ("backup run", "backup ls", "backup restore", "wal restore")

COMPOSE = """
services:
  app:
    image: {image}
    command: [sleep, "100000"]
    stop_signal: SIGKILL
    network_mode: none
    volumes: ["{data}:/data"]
"""


@frozen(kw_only=True)
class Case:
    """A repository with the backups of `nights`, and all shipments of WAL of `wal_days`."""

    name: str
    keep: str = "all"
    nights: int = 0
    wal_days: int = 0


def cases(years: int) -> list[Case]:
    """Return the cases. On the first day nothing expires, so `--keep` makes no difference."""
    keep = Keep()
    most = keep.last + keep.daily + keep.weekly + keep.monthly
    return [
        Case(name="first day"),
        # Each run forgets a backup and prunes, as each night does once the rules are filled.
        Case(name="default retention", keep="last=1", nights=most),
        Case(name="keep all", nights=365 * years),
        Case(
            name="keep all, and WAL until it is reported",
            nights=365 * years,
            wal_days=MANY_SUPERSEDED // SHIPMENTS_A_DAY,
        ),
    ]


def compare_ages(root: Path, size_mb: int, years: int, runs: int) -> None:
    """Print the median times of each case, and their ratios to those of the first day.

    Each case has its own cluster. They take turns, so that other load slows them down alike.
    """
    require()
    with ExitStack() as clusters:
        sites = {}
        for number, case in enumerate(cases(years)):
            say(f"preparing: {case.name}")
            lab = clusters.enter_context(cluster("--nodes", "1"))
            sites[case.name] = _Site(lab, root / f"case{number}", size_mb)
            sites[case.name].prepare(case)
        for step in STEPS:
            turns = [[site.timed(step) for site in sites.values()] for _ in range(runs)]
            medians = [statistics.median(times_s) for times_s in zip(*turns, strict=True)]
            for name, took_s in zip(sites, medians, strict=True):
                ratio = round(took_s / medians[0], 2)
                emit("backup", name, step=step, p50_s=round(took_s, 2), ratio=ratio, runs=runs)


class _Site:
    """A cluster with one service, whose data and repository lie in `folder`."""

    def __init__(self, lab: Lab, folder: Path, size_mb: int) -> None:
        self._lab, self._folder, self._size_mb = lab, folder, size_mb
        repository = Repository(url=str(folder / "repository"), password=PASSPHRASE.encode())
        self._restic = Restic(repository, folder / "work")

    def prepare(self, case: Case) -> None:
        """Give the repository its age and a backup of the volume, and fill restic's caches."""
        lab, folder, url = self._lab, self._folder, self._restic.repository.url
        (folder / "data").mkdir(parents=True)
        self._write(self._size_mb)
        (passphrase := folder / "passphrase").write_text(PASSPHRASE)
        (folder / "compose.yml").write_text(COMPOSE.format(image=IMAGE, data=folder / "data"))
        lab.run("deploy", str(folder / "compose.yml"), "--name", folder.name)
        options = ("--keep", case.keep, "--schedule", "off", "--drill", "off")
        lab.run("backup", "enable", url, f"--passphrase-file={passphrase}", *options)
        aged = AgedRepository(Path(url), PASSPHRASE, asyncio.run(self._series()))
        aged.add_backups([now_ms() - DAY_MS * (night + 1) for night in range(case.nights)])
        aged.add_wal(case.wal_days, now_ms())
        lab.run("backup", "run", timeout_s=LONGEST_S)
        asyncio.run(_restore_wal(self._restic))

    async def _series(self) -> str:
        async with self._lab.client() as client:
            return find_plan(await client.read()).series

    def _write(self, count: int) -> None:
        for number in range(count):
            (self._folder / "data" / str(number)).write_bytes(os.urandom(MB))

    def timed(self, step: str) -> float:
        """Change 1 % of the data, and return the seconds that the step takes."""
        self._write(self._size_mb // 100)
        more = (f"{self._folder.name}_app", "--yes") if step == "backup restore" else ()
        began_s = time.monotonic()
        if step == "wal restore":
            asyncio.run(_restore_wal(self._restic))
        else:
            self._lab.run(*step.split(), *more, timeout_s=LONGEST_S)
        return time.monotonic() - began_s


async def _restore_wal(restic: Restic) -> None:
    (folder := restic.folder / "wal").mkdir(parents=True, exist_ok=True)
    (folder / "segment").write_bytes(os.urandom(SEGMENT_BYTES))
    batch = Batch(line="old", timeline=2, start=0, end=1, until_ms=now_ms())
    part = await save_path(restic, Part(kind=PartKind.DATA, name="db"), (MARK, *batch.tags), folder)
    newest = (await snapshots(restic, "wal=old"))[-1]
    await _restore(restic, evolve(part, snapshot=newest.id), restic.folder / newest.id)
