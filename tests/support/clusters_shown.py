"""Invented clusters in the states that the dashboard shows, for its tests and its screenshots."""

import math
from collections.abc import Sequence

from attrs import evolve

from meshswarm.answers import NodeStats, TaskStats
from meshswarm.api.dashboard.models.survey import Quorum
from meshswarm.api.dashboard.models.usage import Usage, with_round
from meshswarm.model.backup import EXCLUDE
from meshswarm.model.job import Job, Run, RunPhase
from meshswarm.model.network import Port
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import Rollout, RolloutPhase, UpdateOrder, UpdatePolicy
from meshswarm.model.service import Mode, Revision, RuntimeKind, Service
from meshswarm.model.task import DesiredState, Health, Reason, Task, TaskState
from meshswarm.model.vitals import Requests
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.store.rows import Row
from meshswarm.store.view import View, build_view
from tests.support import builders
from tests.support.builders import NOW_MS
from tests.support.jobs import job_spec

DAY_S = 86_400

LED = Quorum(me="cellar", leader="cellar", voters=("attic", "cellar", "garage"))
LOST = evolve(LED, leader=None, unreached=("attic", "garage"))

QUIET = (
    ("edge_dns", "adguard:0.107.52", 26, "cellar shed"),
    ("edge_metrics", "victoria:1.108.1", 3, "garage"),
    ("edge_proxy", "caddy:2.9.1", 12, "attic desk shed"),
    ("home_assistant", "home-assistant:2026.12.1", 6, "attic"),
    ("home_mqtt", "mosquitto:2.0.20", 9, "garage"),
    ("home_zigbee", "zigbee2mqtt:2.1.0", 6, "attic"),
    ("media_jellyfin", "jellyfin:10.11.2", 15, "cellar"),
    ("media_photos", "immich:2.4.1", 4, "garage desk"),
    ("media_photos-db", "postgres:17.2", 45, "cellar"),
    ("shop_api", "shop/api:5.12.0", 2, "cellar desk garage"),
    ("shop_cache", "valkey:8.0.1", 8, "garage shed"),
)
"""Name, image, age in days, and the host of each replica."""


class Sketch:
    """A cluster that a test draws up row by row. Ages are in seconds before `now_ms`."""

    def __init__(self, managers: str, workers: str = "", now_ms: int = NOW_MS) -> None:
        self.now_ms = now_ms
        self.nodes: dict[str, Node] = {}
        self.rows: dict[object, Row] = {}
        for role, names in ((NodeRole.MANAGER, managers), (NodeRole.WORKER, workers)):
            for name in names.split():
                made = builders.node(name, role=role, cpus=8, since_ms=self.ago(45 * DAY_S))
                self.nodes[name] = made

    def ago(self, seconds: float) -> int:
        return self.now_ms - round(1_000 * seconds)

    def view(self) -> View:
        return build_view(
            View(clock_ms=self.now_ms), nodes=self.nodes.values(), rest=self.rows.values()
        )

    def service(self, name: str, image: str, hosts: str, age_s: int = DAY_S, **fields) -> Service:
        """Add a service with a running replica on each of these hosts."""
        fields = {"replicas": len(hosts.split()), "command": None} | fields
        stack = name.partition("_")[0] if "_" in name else None
        made = builders.service(
            name, stack=stack, runtime=RuntimeKind.DOCKER, image=image, **fields
        )
        made = evolve(made, created_at_ms=self.ago(50 * DAY_S), updated_at_ms=self.ago(age_s))
        self._put(made, age_s)
        for slot, host in enumerate(hosts.split(), start=1):
            self.task(made, slot, host, age_s=age_s)
        return made

    def _put(self, service: Service, age_s: int) -> None:
        self.rows[service.id] = service
        self.rows[service.id, service.revision] = Revision(
            service_id=service.id,
            number=service.revision,
            task=service.spec.task,
            created_at_ms=self.ago(age_s),
        )

    def task(self, of: Service, slot: int, host: str = "", state=None, age_s=5, **fields) -> Task:
        """Add a task. `fields` are those of `builders.task`."""
        name = f"{of.spec.name}-{slot}-{len(self.rows)}"
        node = self.nodes.get(host)
        made = builders.task(
            of, slot, node, state, id=name, created_at_ms=self.ago(age_s), **fields
        )
        self.rows[made.id] = made
        return made

    def live(self, of: Service | None = None) -> list[Task]:
        tasks = (row for row in self.rows.values() if isinstance(row, Task) and row.is_live)
        return [task for task in tasks if of is None or task.service_id == of.id]

    def end(self, task: Task, state: TaskState, age_s: int, reason=Reason.NONE, message="") -> None:
        status = evolve(
            task.status, state=state, since_ms=self.ago(age_s), reason=reason, message=message
        )
        is_asked = state in (TaskState.SHUTDOWN, TaskState.LOST)
        desired = DesiredState.SHUTDOWN if is_asked else task.desired
        self.rows[task.id] = evolve(task, status=status, desired=desired)

    def roll(self, old: Service, image: str, age_s: int, **fields) -> Service:
        """Begin the rollout of another image. `fields` are those of the `Rollout`."""
        spec = evolve(old.spec, task=evolve(old.spec.task, image=image))
        new = evolve(old, spec=spec, revision=old.revision + 1, updated_at_ms=self.ago(age_s))
        self._put(new, age_s)
        self.rows[new.id, "rollout"] = Rollout(
            service_id=new.id,
            edition=1,
            stable_revision=old.revision,
            revision=new.revision,
            since_ms=self.ago(age_s),
            started_at_ms=self.ago(age_s),
            progressed_at_ms=self.ago(5),
            **{"phase": RolloutPhase.UPDATING} | fields,
        )
        return new

    def reject(self, of: Service, reason: Reason, message: str, age_s: int) -> None:
        """Replace each task of the service by one that cannot start."""
        for old in self.live(of):
            host = old.node_id.removeprefix("id-")
            self.end(old, TaskState.SHUTDOWN, age_s)
            self.task(of, old.slot, host, TaskState.REJECTED, age_s, reason=reason, message=message)

    def lose(self, host: str, age_s: int, others: Sequence[str] = ()) -> None:
        """Mark the host as down. With `others`, its tasks run on these hosts now."""
        node = self.nodes[host] = evolve(
            self.nodes[host], state=NodeState.DOWN, since_ms=self.ago(age_s), message="no heartbeat"
        )
        there = [task for task in self.live() if task.node_id == node.id]
        for number, task in enumerate(there if others else ()):
            self.end(task, TaskState.LOST, age_s, Reason.NODE_DOWN, f"node {host} is down")
            service, other = self.rows[task.service_id], others[number % len(others)]
            self.task(service, task.slot, other, age_s=age_s - 4 - number % 4)


def empty(now_ms: int = NOW_MS) -> Sketch:
    return Sketch("cellar attic garage", "desk shed", now_ms)


def calm(now_ms: int = NOW_MS, excluded: str = "shop_data") -> Sketch:
    """Fourteen services on five hosts. The `excluded` volume needs no backup."""
    home = empty(now_ms)
    home.nodes["cellar"] = evolve(
        home.nodes["cellar"], address="192.168.1.20:4747", labels={"disk": "big", "ups": "yes"}
    )
    for name, image, days, hosts in QUIET:
        home.service(name, image, hosts, days * DAY_S)
    data = Mount(kind=MountKind.VOLUME, source="shop_data", target="/var/lib/postgresql")
    db = home.service("shop_db", "postgres:17.2", "cellar", 45 * DAY_S, mounts=(data,))
    home.rows[db.id] = evolve(db, spec=evolve(db.spec, labels={EXCLUDE: excluded}))
    home.rows["held"] = HeldVolumes(
        service="shop_db", slot="1", node_id=home.nodes["cellar"].id, names=("shop_data",)
    )
    home.service("media_thumbs", "media/thumbs:2.3.1", "desk shed", 7 * DAY_S, revision=4)
    home.service(
        "shop_web",
        "shop/web:3.8.0",
        "attic cellar desk shed",
        5 * DAY_S,
        revision=7,
        update=UpdatePolicy(order=UpdateOrder.START_FIRST),
        limits=Resources(nano_cpus=10**9, memory_bytes=512 << 20),
        ports=(Port(target=8080, published=443, is_ingress=True),),
    )
    return home


def without_backup(now_ms: int = NOW_MS) -> Sketch:
    """The same with a volume that needs a backup, and has none."""
    return calm(now_ms, excluded="")


def troubled(now_ms: int = NOW_MS) -> Sketch:
    """The same with a service that is down, one in a rollout, and a lost host."""
    home = calm(now_ms)
    thumbs = home.roll(home.rows["id-media_thumbs"], "media/thumbs:2.4.0", 252)
    home.reject(thumbs, Reason.IMAGE_NOT_FOUND, "manifest for media/thumbs:2.4.0 not found", 252)
    web = home.roll(home.rows["id-shop_web"], "shop/web:3.9.0", 48, well=2)
    for old, age_s in zip(home.live(web)[::3], (41, 19), strict=True):
        home.end(old, TaskState.SHUTDOWN, age_s - 2)
        host = old.node_id.removeprefix("id-")
        home.task(web, old.slot, host, age_s=age_s, health=Health.HEALTHY)
    pulls = {"reason": Reason.PULLING_IMAGE, "message": "61 of 84 MB"}
    home.task(web, 2, "cellar", TaskState.PREPARING, 6, **pulls)
    home.lose("garage", 12, ("cellar", "desk", "attic"))
    return home


def with_jobs(now_ms: int = NOW_MS) -> Sketch:
    """A job that has not run yet, and a paused one whose second run has failed."""
    home = empty(now_ms)
    fires = {"fired_until_ms": now_ms, "next_fire_ms": now_ms + 600_000}
    home.rows["new"] = Job(id="new", spec=job_spec("s_report"), **fires)
    home.rows["old"] = Job(id="old", spec=job_spec("s_backup"), runs=2, is_paused=True, **fires)
    for number, phase, message in ((1, RunPhase.COMPLETE, ""), (2, RunPhase.FAILED, "exit code 1")):
        run = home.service(f"s_backup-{number}", "restic:0.17", "", mode=Mode.REPLICATED_JOB)
        home.rows[run.id, "run"] = Run(
            service_id=run.id,
            job_id="old",
            number=number,
            phase=phase,
            message=message,
            started_at_ms=home.ago(DAY_S // number),
        )
    return home


def large(now_ms: int = NOW_MS) -> Sketch:
    """300 services on 60 hosts in three racks. A registry is silent, and two hosts are down."""
    names = [f"rack{rack}-{number:02}" for rack in (1, 2, 3) for number in range(1, 21)]
    racks = Sketch(" ".join(names[:5]), " ".join(names[5:]), now_ms)
    for name in names:
        racks.nodes[name] = evolve(racks.nodes[name], labels={"rack": name[:5]})
    stacks = "audit billing blog chat crm docs geo login mail maps orders queue search stock video"
    parts = "api web db cache worker index cron proxy store feed auth pdf sync gate log bus ui etl"
    full = [f"{stack}_{part}" for part in f"{parts} push scan".split() for stack in stacks.split()]
    for number, name in enumerate(full):
        hosts = " ".join(names[(number * 7 + i * 13) % 60] for i in range(2 + number % 9))
        racks.service(name, f"registry.lan/{name}:1.{number % 7}", hosts, (1 + number % 30) * DAY_S)
    for name in ("search_index", "docs_pdf", "mail_scan"):
        racks.reject(racks.rows[f"id-{name}"], Reason.PULL_FAILED, "registry.lan: timed out", 290)
    video = racks.rows["id-video_worker"]
    video = racks.rows[video.id] = evolve(video, spec=evolve(video.spec, replicas=5))
    full_up = {"reason": Reason.NO_SUITABLE_NODE, "message": "58 nodes lack 8 GiB of memory"}
    racks.task(video, 5, age_s=130, **full_up)
    racks.roll(racks.rows["id-login_api"], "registry.lan/login_api:2", 30)
    racks.roll(racks.rows["id-mail_web"], "mail:2", 2_600, phase=RolloutPhase.PAUSED)
    for host in ("rack2-07", "rack2-08"):
        racks.lose(host, 125, names[30:])
    return racks


def usage_of(view: View, rounds: int = 60) -> Usage:
    """An hour of invented measurements."""
    usage, cpu_ns, step_ns = Usage(), {}, 3_600 * 10**9 // rounds

    def spent(key: str, cores: float, number: int) -> int:
        seed = sum(key.encode())
        wave = 1 + 0.25 * math.sin(number * 0.4 + seed) + 0.2 * math.sin(number * 1.7 + seed)
        cpu_ns[key] = cpu_ns.get(key, 0) + round(cores * wave * step_ns)
        return cpu_ns[key]

    for number in range(rounds + 1):
        answers = {}
        for node in view.nodes.values():
            seed = sum(byte * place for place, byte in enumerate(node.name.encode()))
            running = (task for task in view.tasks_on(node.id) if task.is_healthy)
            answers[node.id] = NodeStats(
                at_ns=number * step_ns,
                cpus=8,
                busy_ns=spent(node.id, 1.2 + seed % 17 / 10, number),
                memory_bytes=32 << 30,
                memory_used_bytes=((11 + seed % 14) << 30) + (number << 24),
                free_bytes=548 << 30,
                tasks={
                    task.id: TaskStats(
                        cpu_ns=spent(task.id, 0.3, number),
                        memory_bytes=(150 + sum(task.id.encode()) % 90) << 20,
                        pids=1,
                    )
                    for task in running
                },
            )
        up = {
            key: stats for key, stats in answers.items() if view.nodes[key].state is NodeState.READY
        }
        at_ms = view.clock_ms - (rounds - number) * step_ns // 10**6
        usage = with_round(usage, view, up, list(view.services), at_ms)
    busy = Requests(per_s=28.4, error_share=0.002, p95_ms=41)
    return evolve(usage, requests={"id-shop_web": busy})
