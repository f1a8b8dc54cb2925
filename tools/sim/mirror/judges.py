"""Judge copies by what the primaries' disks have held, without looking into the core."""

from collections.abc import Iterable, Mapping
from enum import StrEnum
from itertools import pairwise

from meshswarm.features.standby.mirror.frames import image_name, snapshots_in
from meshswarm.features.standby.mirror.interface import IMAGE, STAGING, Roles
from tools.sim.mirror.disk import Contents, SimImage, SimStore


class MirrorRule(StrEnum):
    """The rules that the judges check."""

    FLUSHED = "no answered flush is missing"
    EXISTED = "each copy is a state that once existed"
    EQUAL = "two copies in sync are equal"
    SETTLES = "all copies get in sync"
    THRIFT = "a catch-up sends no more than has changed"


class Objection(Exception):
    """Raised for a broken rule."""

    def __init__(self, rule: MirrorRule, what: str) -> None:
        super().__init__(f"{rule}: {what}")


class Interval:
    """The states that a primary's disk could have after a power cut, from one flush to the next."""

    def __init__(self, base: Contents) -> None:
        self.base, self.sizes = base, {base.size}
        self.written: set[tuple[int, bytes | None]] = set()

    def allows(self, state: Contents) -> bool:
        """Return whether each sector has its value of the flush, or one that was written since."""
        return state.size in self.sizes and all(
            (offset, state.sectors.get(offset)) in self.written
            for offset, _ in state.sectors.items() ^ self.base.sectors.items()
        )


class Tenure:
    """One process's time as the primary of one epoch."""

    def __init__(self, roles: Roles, store: SimStore) -> None:
        self.node_id, self.epoch = roles.primary, roles.epoch
        self.intervals = [Interval(store.images[IMAGE].contents())]
        self.first_names = set(store.images)
        self.requests = 0
        """The number of the app's requests, apart from flushes."""
        self.answered: int | None = None
        """The interval that begins with the last answered flush."""
        self.answered_snapshots: set[str] = set()


class History:
    """Everything that the primaries have held and answered."""

    def __init__(self) -> None:
        self._tenures: list[Tenure] = []
        """Ordered by epoch, since a deposed primary may start again after its successor."""
        self._snapshots: dict[str, Contents] = {}
        self.deleted: set[str] = set()
        self.lossy_epochs = {0}
        """The epochs whose last writes a person has given up."""

    def begin(self, roles: Roles, store: SimStore) -> Tenure:
        """Judge the data with which a primary starts."""
        tenure = Tenure(roles, store)
        if self._tenures:
            self.check_existed(tenure.node_id, tenure.intervals[0].base)
        self._tenures.append(tenure)
        self._tenures.sort(key=lambda known: known.epoch)
        self._check_start(tenure)
        return tenure

    def answer(self, tenure: Tenure, interval: int, snapshots: Iterable[str]) -> None:
        """Note an answered flush. A primary that has taken over meanwhile must have it too."""
        tenure.answered, tenure.answered_snapshots = interval, set(snapshots)
        for later in self._tenures[self._tenures.index(tenure) + 1 :]:
            self._check_start(later)

    def check_synchronous(self, roles: Roles, stores: Mapping[str, SimStore]) -> None:
        """Judge what each synchronous standby would take over with after the worst power cut."""
        tenures = [tenure for tenure in self._tenures if tenure.epoch <= roles.epoch]
        for node_id in sorted(roles.synchronous):
            if IMAGE in (images := stores[node_id].images):  # or its disk has been replaced
                state = images[IMAGE].surviving(lambda _: 0).contents()
                who = f"the synchronous standby {node_id}"
                self._check_flushes(who, state, images, tenures, roles.epoch)

    def check_existed(self, node_id: str, state: Contents) -> None:
        """Judge an image."""
        if not _allows(self._tenures, state):
            raise Objection(MirrorRule.EXISTED, f"no primary could have had the image of {node_id}")

    def check_snapshot(self, node_id: str, name: str, state: Contents) -> None:
        """Judge a snapshot by the first one of that name, which is the primary's."""
        if state != self._snapshots.setdefault(name, state):
            raise Objection(MirrorRule.EXISTED, f"{name} of {node_id} differs from the primary's")

    def _check_start(self, tenure: Tenure) -> None:
        earlier = self._tenures[: self._tenures.index(tenure)]
        who, state = (
            f"the primary {tenure.node_id} of epoch {tenure.epoch}",
            tenure.intervals[0].base,
        )
        self._check_flushes(who, state, tenure.first_names, earlier, tenure.epoch)

    def _check_flushes(
        self, who: str, state: Contents, names: Iterable[str], tenures: list[Tenure], epoch: int
    ) -> None:
        lossy = max(ended for ended in self.lossy_epochs if ended < epoch)
        for index, tenure in reversed(list(enumerate(tenures))):
            if tenure.answered is not None and tenure.epoch > lossy:
                since = tenure.intervals[tenure.answered :]
                if not (
                    any(x.allows(state) for x in since) or _allows(tenures[index + 1 :], state)
                ):
                    raise Objection(MirrorRule.FLUSHED, f"{who} lacks one of {tenure.node_id}")
                if missing := tenure.answered_snapshots.difference(names, self.deleted):
                    raise Objection(MirrorRule.FLUSHED, f"{who} lacks {min(missing)}")
                return  # this tenure began with all flushes of the earlier ones


def _allows(tenures: list[Tenure], state: Contents) -> bool:
    return any(
        interval.allows(state)
        for tenure in reversed(tenures)
        for interval in reversed(tenure.intervals)
    )


def snapshot_names(store: SimStore) -> list[str]:
    """Return the snapshots in a store, oldest first."""
    return [image_name(snapshot) for snapshot in snapshots_in(store.images)]


def check_equal(primary: SimStore, node_id: str, standby: SimStore) -> None:
    """Judge a standby that is in sync and has answered everything. Snapshots are judged as made."""
    if primary.images[IMAGE].contents() != standby.images[IMAGE].contents():
        raise Objection(MirrorRule.EQUAL, f"the image of {node_id} differs from the primary's")
    if snapshot_names(primary) != snapshot_names(standby):
        raise Objection(MirrorRule.EQUAL, f"{node_id} has other snapshots than the primary")


def changed_bytes(primary: SimStore, standby: SimStore, block_bytes: int) -> int:
    """Return the size of the blocks with data that change on a standby's way to the live image."""
    names = [name for name in snapshot_names(primary) if name not in standby.images]
    first = standby.images.get(STAGING) or standby.images.get(IMAGE) or SimImage()
    images = [first, *(primary.images[name] for name in (*names, IMAGE))]
    blocks = 0
    for before, after in pairwise(image.contents().sectors for image in images):
        changed = {offset // block_bytes for offset, _ in before.items() ^ after.items()}
        blocks += len(changed & {offset // block_bytes for offset in after})
    return blocks * block_bytes
