"""The size, limits and timing of a simulated cluster."""

import random

from attrs import evolve, frozen

from meshswarm.control.nodes.liveness import FENCE_SLACK_MS, LivenessPolicy

TICK_MS = 50
ELECTION_TICKS = 20
"""The shortest election timeout, as in a manager's default settings: 1 s."""

ELECTION_MS = 2 * ELECTION_TICKS * TICK_MS
"""The longest election timeout."""

HEARTBEAT_MS = 1_000
PROPOSAL_MS = 5_000
"""How long one attempt of a proposal or read may take."""

EPOCH_MS = 1_700_000_000_000
"""The wall clock's time when a world begins."""


@frozen(kw_only=True)
class Shape:
    """The constants of one world."""

    is_bare: bool = False
    """Whether there are only managers with a simple register: no agents, control loop or tasks."""
    managers: int = 3
    """The number of managers that vote from the beginning."""
    spares: int = 0
    """The number of managers that may join and leave later."""
    workers: int = 2
    clients: int = 2
    snapshot_entries: int = 10_000
    trailing_entries: int = 10_000
    max_append_entries: int = 4_096
    """Raft's limit for one message. A small one splits entries that would otherwise travel
    together."""
    max_inflight: int = 16
    max_uncommitted_bytes: int = 64 << 20
    max_pending_reads: int = 10_000
    max_tasks_on_loop: int = 300
    skew_ms: int = 0
    """The largest error of a wall clock."""
    drift_ms: int = 0
    """The largest error of a node's tick length."""
    think_ms: int = 4_000
    """The longest pause between two requests of a user."""
    has_jobs: bool = False
    """Whether users also send commands about jobs and services with `depends_on`."""
    policy: LivenessPolicy = LivenessPolicy(
        storm_after_ms=15_000,
        storm_pause_ms=2_000,
        flap_window_ms=60_000,
        flap_first_ms=2_000,
        flap_max_ms=16_000,
        fence_ms=ELECTION_MS + FENCE_SLACK_MS,
    )
    """Production's limits for silent nodes. Only the memory for earlier faults is shorter, so that
    all of it shows within a minute."""

    @property
    def founder_ids(self) -> tuple[str, ...]:
        """The ids of the managers that vote from the beginning."""
        return self.manager_ids[: self.managers]

    @property
    def manager_ids(self) -> tuple[str, ...]:
        """The ids of all managers, founders first."""
        return tuple(f"m{number}" for number in range(1, self.managers + self.spares + 1))

    @property
    def node_ids(self) -> tuple[str, ...]:
        """The ids of all nodes, managers first."""
        workers = (f"w{number}" for number in range(1, self.workers + 1))
        return (*self.manager_ids, *workers)

    @property
    def client_ids(self) -> tuple[str, ...]:
        """The ids of the users."""
        return tuple(f"c{number}" for number in range(1, self.clients + 1))


def random_shape(rng: random.Random, managers: int, *, is_bare: bool) -> Shape:
    """Draw a shape. Most have short logs and small windows, because that is where bugs show."""
    shape = Shape(
        is_bare=is_bare,
        managers=managers,
        spares=rng.choice((0, 0, 1, 2)),
        workers=0 if is_bare else rng.randrange(3),
        clients=rng.randrange(2, 5) if is_bare else rng.randrange(1, 4),
        snapshot_entries=rng.choice((15, 40, 200)),
        trailing_entries=rng.choice((1, 10, 50)),
        max_append_entries=rng.choice((1, 2, 8, 4_096)),
        max_inflight=rng.choice((1, 3, 16)),
        skew_ms=rng.choice((0, 50, 1_000, 3_600_000)),
        drift_ms=rng.choice((0, 1, 5)),
        think_ms=rng.choice((50, 300, 2_000)) if is_bare else 4_000,
        has_jobs=not is_bare and rng.random() < 0.5,
    )
    if (shape.trailing_entries, shape.max_inflight) == (1, 1):
        return evolve(shape, max_uncommitted_bytes=400, max_pending_reads=1)
    if shape.max_inflight == 3:  # a thread applies all entries, or those beyond a few tasks
        return evolve(shape, max_tasks_on_loop=-1 if is_bare else 3)
    return shape
