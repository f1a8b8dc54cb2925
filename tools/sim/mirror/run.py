"""One run: an app writes through faults, the faults end, and all copies must get in sync."""

import errno
import hashlib
import json
import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from itertools import count

from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.interface import IMAGE, STAGING
from tools.sim.mirror import judges
from tools.sim.mirror.judges import MirrorRule, Objection
from tools.sim.mirror.world import LIMITS, SECTOR_BYTES, MirrorHost, MirrorWorld
from tools.sim.run import Result

FAULTS_MS, SETTLE_MS = 15_000, 30_000
"""The duration of the faults, and the time that the copies then have to get in sync."""

REGION_BYTES = LIMITS.region_bytes


def run(seed: int, *, listener: Callable[[str], None] | None = None) -> Result:
    """Run a seed."""
    rng, digest, violation = random.Random(seed), hashlib.blake2b(digest_size=16), None

    def trace(line: str) -> None:
        digest.update(line.encode())
        if listener is not None:
            listener(line)

    world = MirrorWorld(rng, rng.choice((1, 2, 2, 2, 2, 3, 3, 3, 3, 4)), trace)
    first = world.hosts["a"]
    Mirror(first.name, first.store, first, LIMITS).create(rng.choice((6 * REGION_BYTES, 1 << 40)))
    app, faults = BlockApp(world), MirrorFaults(world)
    try:
        for host in world.hosts.values():
            host.start()
        world.run_for(FAULTS_MS)
        faults.end()
        app.is_stopped = rng.random() < 0.5
        _settle(world)
        app.is_stopped = True
        _settle(world, is_idle=True)
    except Objection as objection:
        violation = str(objection)
    return Result(
        seed=seed,
        world="mirror",
        violation=violation,
        digest=digest.hexdigest(),
        simulated_ms=world.now_ms,
        whole_after_ms=max(0, world.now_ms - FAULTS_MS),
        counts=dict(world.counts),
    )


def _settle(world: MirrorWorld, *, is_idle: bool = False) -> None:
    """Wait until all standbys are synchronous. For an idle app, flush and compare the copies."""
    for _ in range(SETTLE_MS // 250):
        roles = world.log.words[-1]
        primary = world.hosts[roles.primary]
        if is_idle and primary.tenure is not None:
            primary.call(primary.flush)
        world.run_for(250)
        if primary.mirror is None or primary.tenure is None or roles is not world.log.words[-1]:
            continue
        status = primary.mirror.status()
        in_sync = {name for name, copy in status.copies.items() if copy.is_in_sync}
        if status.round != roles.round or not in_sync == roles.synchronous == roles.standbys:
            continue
        stores = {name: world.hosts[name].store for name in sorted(in_sync)}
        is_complete = all(IMAGE in x.images and STAGING not in x.images for x in stores.values())
        if is_complete and not (status.holds_traffic or (is_idle and primary.open_flushes)):
            for name, store in stores.items() if is_idle else ():
                judges.check_equal(primary.store, name, store)
            return
    states = {name: host.mirror and host.mirror.status() for name, host in world.hosts.items()}
    raise Objection(MirrorRule.SETTLES, f"the log says {world.log.words[-1]}; {states}")


class BlockApp:
    """A file system that uses each node that calls itself the primary."""

    def __init__(self, world: MirrorWorld) -> None:
        self._world, self._rng, self._values = world, world.rng, count(1)
        self.is_stopped = False
        self._pause_ms = world.rng.choice((15, 40, 120))
        requests = {
            self._write: 20,
            self._discard: 2,
            self._grow: 0.2,
            self._snapshot: world.rng.choice((0.2, 2)),
            None: world.rng.choice((1, 8)),  # a flush
        }
        self._requests, self._weights = list(requests), list(requests.values())
        world.later(0, self._step)

    def _step(self) -> None:
        if self.is_stopped:
            return
        rng = self._rng
        self._world.later(
            rng.randrange(1_500 if rng.random() < 0.01 else self._pause_ms), self._step
        )
        for host in self._world.hosts.values():
            for request in rng.choices(self._requests, self._weights, k=2) if host.tenure else ():
                if host.tenure is None:
                    break
                if request is not None:
                    host.tenure.requests += 1
                    host.call(request)
                elif len(host.open_flushes) < 3:
                    host.call(host.flush)

    def _offset(self, size: int) -> int:
        """Draw a sector near the beginning or the end, so that a large image stays thin."""
        near = self._rng.randrange(0, 4 * REGION_BYTES, SECTOR_BYTES)
        return self._rng.choice((near, size - SECTOR_BYTES - near))

    def _write(self, mirror: Mirror) -> None:
        offset, value = self._offset(mirror.size), next(self._values) * (self._rng.random() > 0.05)
        data = value.to_bytes(SECTOR_BYTES) * self._rng.choice((1, 1, 2, 3, 10))
        mirror.write(offset, memoryview(data)[: mirror.size - offset])

    def _discard(self, mirror: Mirror) -> None:
        offset = self._offset(mirror.size)
        length = self._rng.choice((1, 3, 3, 8, 20, 20, 1 << 40)) * SECTOR_BYTES
        mirror.discard(offset, min(length, mirror.size - offset))

    def _grow(self, mirror: Mirror) -> None:
        mirror.grow(mirror.size + REGION_BYTES)

    def _snapshot(self, mirror: Mirror) -> None:
        names = mirror.snapshots()
        with suppress(OSError):  # the disk is full
            if self._rng.randrange(5) < len(names):
                self._world.history.deleted.add(name := self._rng.choice(names))
                mirror.delete_snapshot(name)
            else:
                mirror.snapshot()
                self._world.counts["snapshots"] += 1


class MirrorFaults:
    """The faults of a run. Each run leaves some kinds out, so that the others meet more often."""

    def __init__(self, world: MirrorWorld) -> None:
        self._world, self._rng = world, world.rng
        kinds: dict[str, Callable[[MirrorHost], object]] = {
            "cuts": self._cut,
            "cuts from the log": self._deafen,
            "broken links": self._break_link,
            "crashes": MirrorHost.end,
            "power cuts": partial(MirrorHost.end, cuts_power=True),
            "planned deaths": self._doom,
            "clean stops": self._stop,
            "full disks": partial(self._spoil, errno.ENOSPC),
            "failing disks": partial(self._spoil, errno.EIO),
            "replaced disks": self._replace_disk,
            "false alarms": self._suspect_primary,
            "changes of standbys": self._change_standbys,
        }
        self._kinds = self._rng.sample(list(kinds.items()), self._rng.randint(3, len(kinds)))
        self._epoch = 1
        world.later(0, self._step)
        world.later(0, self._watch_takeovers)

    def end(self) -> None:
        """End all faults, and give every host a copy."""
        world, roles = self._world, self._world.log.words[-1]
        world.is_calm = True
        for host in world.hosts.values():
            host.store.error, host.store.calls_left = 0, None
        standbys = frozenset(host.name for host in world.hosts.values()) - {roles.primary}
        world.log.decide("ends of the faults", roles._replace(standbys=standbys))

    def _step(self) -> None:
        if not self._world.is_calm:
            self._world.later(self._rng.randrange(self._rng.choice((100, 1_800))), self._step)
            (kind, fault), hosts = self._rng.choice(self._kinds), list(self._world.hosts.values())
            host = self._rng.choice(hosts)
            self._world.note(kind, host.name)
            fault(host)

    def _watch_takeovers(self) -> None:
        """Cut the power of some new primaries within moments."""
        world, roles = self._world, self._world.log.words[-1]
        if not world.is_calm:
            world.later(self._rng.randrange(500), self._watch_takeovers)
            if roles.epoch > self._epoch and self._rng.random() < 0.4:
                world.note("second losses", roles.primary)
                world.hosts[roles.primary].end(cuts_power=True)
            self._epoch = roles.epoch

    def _until_ms(self) -> int:
        return self._world.now_ms + self._rng.randrange(self._rng.choice((500, 3_000)))

    def _cut(self, host: MirrorHost) -> None:
        host.cut_until_ms = self._until_ms()
        if self._rng.random() < 0.5:
            host.deaf_until_ms = host.cut_until_ms

    def _deafen(self, host: MirrorHost) -> None:
        host.deaf_until_ms = self._until_ms()

    def _break_link(self, host: MirrorHost) -> None:
        if host.links:
            self._rng.choice(list(host.links)).reset()

    def _doom(self, host: MirrorHost) -> None:
        """Let the process die within one of its next calls to the disk, often in a catch-up."""
        host.store.calls_left = self._rng.randrange(20)
        if self._rng.random() < 0.5:
            self._break_link(host)

    def _stop(self, host: MirrorHost) -> None:
        with suppress(OSError):  # then it is a crash
            host.call(Mirror.stop)
        host.end(cuts_power=self._rng.random() < 0.5)

    def _spoil(self, error: int, host: MirrorHost) -> None:
        store = host.store
        store.error, store.error_chance = error, self._rng.choice((0.1, 0.5, 1))
        self._world.later(self._until_ms() - self._world.now_ms, lambda: setattr(store, "error", 0))

    def _replace_disk(self, host: MirrorHost) -> None:
        """Empty a host's disk, unless it has the only complete copy."""
        records = [x.store.record for x in self._world.hosts.values() if x is not host]
        if any(record and json.loads(record)["data_epoch"] for record in records):
            host.end(cuts_power=True)
            host.store.images, host.store.record = {}, None

    def _suspect_primary(self, _: MirrorHost) -> None:
        log = self._world.log
        log.decide("refusals", log.words[-1]._replace(is_taking_over=True))

    def _change_standbys(self, host: MirrorHost) -> None:
        """Withdraw a standby without a reason, remove it, or add it."""
        log, roles = self._world.log, self._world.log.words[-1]
        if host.name != roles.primary:
            is_removed = host.name in roles.standbys and self._rng.random() < 0.4
            standbys = roles.standbys - {host.name} if is_removed else roles.standbys | {host.name}
            synchronous = roles.synchronous - {host.name}
            log.decide("new lists", roles._replace(standbys=standbys, synchronous=synchronous))
