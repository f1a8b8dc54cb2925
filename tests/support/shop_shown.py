"""A small shop with a route, a standby, backups and revisions: calm, and on its bad days."""

from attrs import evolve

from meshswarm.model.backup import (
    Backup,
    BackupPlan,
    Part,
    PartKind,
    Restore,
    RestorePhase,
    backup_id,
)
from meshswarm.model.entry import ENTRY, EntrySettings, HttpEntry
from meshswarm.model.job import Job
from meshswarm.model.rollout import RolloutPhase, RolloutReason
from meshswarm.model.service import Mode
from meshswarm.model.stack import Stack, StackSpec
from meshswarm.model.stack_revision import RevisionNote, RevisionOutcome, StackRevision
from meshswarm.model.task import Reason, TaskState
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.model.volume_group import (
    CopyState,
    KeptSnapshot,
    Mirroring,
    Standby,
    Switch,
    TakeoverKind,
    VolumeGroup,
)
from meshswarm.reports.verdict import Survival, Verdict
from tests.support import routed
from tests.support.builders import NOW_MS
from tests.support.clusters_shown import DAY_S, Sketch
from tests.support.jobs import job_spec

CRASH = "exit code 3, last line: config: missing STRIPE_KEY"
FAILURE = f"1 of 2 slots failed, more than the 0 allowed: shop_web.1: {CRASH}"
PART = Part(
    kind=PartKind.DATA,
    name="shop_data",
    node="garage",
    slots=("shop_db.1",),
    snapshot="s",
    size_bytes=392 << 20,
)

SURVIVES = {"shop": Verdict(stack="shop", outcome=Survival.SURVIVES, back_s=17, loss_s=4)}


def shop(now_ms: int = NOW_MS, db_on: str = "garage") -> Sketch:
    """All is well, and the data is safe. Revision 2 has failed, and revision 3 returned to 1."""
    home = Sketch("cellar attic garage", now_ms=now_ms)
    entry = home.service(ENTRY, "traefik:3.7.1", "", mode=Mode.GLOBAL, replicas=1)
    for host in home.nodes:
        home.task(entry, 0, host, age_s=9 * DAY_S)
    home.rows["entry"] = HttpEntry(settings=EntrySettings())
    web = home.service("shop_web", "shop/web:3.8.0", "attic cellar")
    port = "services.s.loadbalancer.server.port=80"
    labels = routed.spec("web", routed.host("shop.example.org"), "routers.r.tls=true", port).labels
    web = home.rows[web.id] = evolve(web, spec=evolve(web.spec, labels=labels))
    data = Mount(kind=MountKind.VOLUME, source="shop_data", target="/var/lib/postgresql")
    db = home.service("shop_db", "postgres:17.2", db_on, 9 * DAY_S, mounts=(data,))
    fires = {"fired_until_ms": now_ms, "next_fire_ms": now_ms + 600_000}
    home.rows["job"] = Job(
        id="job",
        spec=evolve(
            job := job_spec("shop_report"), stack="shop", service=evolve(job.service, stack="shop")
        ),
        **fires,
    )
    _protect(home, home.nodes[db_on].id)
    spec = StackSpec(name="shop", services=(db.spec, web.spec))
    home.rows["stack"] = Stack(
        name="shop",
        revision=3,
        version=1,
        created_at_ms=home.ago(9 * DAY_S),
        updated_at_ms=home.ago(DAY_S),
    )
    revise(home, 1, spec, 9 * DAY_S, note=RevisionNote(message="Move in"))
    revise(home, 2, spec, 2 * DAY_S, outcome=RevisionOutcome.FAILED, reason=FAILURE)
    revise(home, 3, spec, DAY_S, restores=1)
    return home


def revise(home: Sketch, number: int, spec: StackSpec, age_s: int, **fields) -> None:
    fields = {"outcome": RevisionOutcome.SUCCEEDED, "by": "ada"} | fields
    made = StackRevision(number=number, spec=spec, created_at_ms=home.ago(age_s), **fields)
    home.rows["revision", number] = made


def _protect(home: Sketch, primary: str) -> None:
    names = ("shop_data",)
    home.rows["held"] = HeldVolumes(service="shop_db", slot="1", node_id=primary, names=names)
    kept = KeptSnapshot(
        name="kept-1-1", label="before revision 3", at_ms=home.ago(DAY_S), is_taken=True
    )
    home.rows["set"] = VolumeGroup(
        id="set",
        names=names,
        primary=primary,
        services=("shop_db",),
        is_ready=True,
        started_epoch=1,
        standbys=(Standby(node_id="id-attic", state=CopyState.WHOLE),),
        kept=(kept,),
        mirror=Mirroring(synchronous=("id-attic",)),
    )
    place = "s3:s3.example.org/shop"
    home.rows["plan"] = BackupPlan(
        repository=place, repository_id="r", series="s", sealed=b"", key_id="k"
    )
    for days in range(3):
        at_ms = home.ago(days * DAY_S + 10_800)
        made = Backup(id=backup_id(at_ms), started_at_ms=at_ms, ended_at_ms=at_ms, parts=(PART,))
        home.rows["backup", days] = made
    home.rows["drill"] = Restore(
        id="drill",
        title="shop_db",
        backup=made.id,
        node_id=primary,
        is_drill=True,
        parts=(PART,),
        trials=("shop_db.1",),
        phase=RestorePhase.OVER,
        started_at_ms=home.ago(2 * DAY_S),
        ended_at_ms=home.ago(2 * DAY_S - 21),
    )


def after_power_cut(now_ms: int = NOW_MS, lost_ms: int = 12_000) -> Sketch:
    """The database's host is dead, its standby has taken over, and a new copy is whole."""
    home = shop(now_ms, db_on="cellar")
    home.lose("garage", 65)
    places = {"source": "id-garage", "target": "id-cellar"}
    switch = Switch(kind=TakeoverKind.LOST, at_ms=home.ago(50), lost_ms=lost_ms, epoch=1, **places)
    home.rows["set"] = evolve(home.rows["set"], last_switch=switch, epoch=2, started_epoch=2)
    return home


def after_bad_release(now_ms: int = NOW_MS) -> Sketch:
    """Revision 4 has paused at its first replica. The old tasks serve."""
    home = shop(now_ms)
    paused = {"phase": RolloutPhase.PAUSED, "reason": RolloutReason.TASKS_FAILED}
    web = home.roll(
        home.rows["id-shop_web"], "shop/web:3.9.0", 70, message=FAILURE, failed=("1",), **paused
    )
    home.end(home.task(web, 1, "attic", age_s=75), TaskState.FAILED, 70, Reason.EXITED, CRASH)
    spec = StackSpec(name="shop", services=(home.rows["id-shop_db"].spec, web.spec))
    revise(home, 4, spec, 80, outcome=RevisionOutcome.FAILED, reason=FAILURE)
    home.rows["stack"] = evolve(home.rows["stack"], revision=4, updated_at_ms=home.ago(80))
    return home
