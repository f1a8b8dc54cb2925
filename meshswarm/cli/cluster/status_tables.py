"""Make the tables and JSON of `cluster status` from the reports of managers.

The JSON has these keys, which are never renamed or removed:

    leader  the leader's name, or null    term  the highest term that a manager reports
    nodes   one object for each manager:
      name, id, address, version, error (why it did not answer; the other values are then null)
      raft_state  Follower | Candidate | Leader | Learner | Disconnected | Locked
      leader, leader_id, term, last_index, commit_index, applied_index
      heartbeat_ms, election_timeout_ms, sessions (number of connected agents)
      brake  the reason why the tasks of silent nodes are not replaced, or ""
      unfit_because  the reason why the manager would not lead now, or null
      recovering  whether the manager lost part of its log
      voters  the names of the voting managers by id, as this manager knows them
      votes  whether the manager's own vote counts, or null if no leader answered
      diverged_at  the last entry at which most other managers saw a different state here, or null
      differing  the managers whose state differs from this one's, each with the last such entry
      metrics  measurements since the start; times of the last 1,000 events, null before the first:
        fsync_p50_ms, fsync_p99_ms        the time to write and sync one group of entries
        commit_p50_ms, commit_p99_ms      the time from a command's append (as leader) until applied
        loop_lag_p99_ms, loop_lag_max_ms  the delay of the event loop's ticks
        elections, leader_changes, snapshot_index, journal_bytes, free_bytes
        dropped  the number of messages that were not sent or not accepted, for every cause
      clock_ms   the time of the manager's clock when it answered
      unlock_key the id of the unlock key that the manager needs after a restart, or null
      unreached  the other managers to which it has no connection, with the reasons
      mesh   messages_in, messages_out, connections, and the dropped messages
      peers  only on the leader: name, id, match, next, lag (entries), state, active
    peers   the peers of the leader
"""

from collections.abc import Sequence

import attrs

from meshswarm.answers import LOCKED, Answer, ManagerStatus, leader_of
from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.reports.managers import Votes, differences, votes_of
from meshswarm.reports.plain import plain


def cluster_status(answers: Sequence[Answer]) -> Listing:
    """List the managers with their positions in the log.

    `peers` is what the leader knows of the others.
    """
    leader = leader_of(answers)
    diverged = _diverged(answers)
    votes = votes_of(answers)
    rows = [
        {
            **_manager_row(answer),
            "votes": None if answer.status is None else votes.has(answer.status.id),
            "diverged_at": diverged.get(answer.name),
        }
        for answer in answers
    ]
    terms = [answer.status.term for answer in answers if answer.status is not None]
    progress = [] if leader is None else [attrs.asdict(peer) for peer in leader.peers]
    return Listing(
        columns=(
            Column("NAME", "name", is_kept=True),
            Column("STATE", lambda row: row["raft_state"] or "Unreachable", is_kept=True),
            Column("TERM", "term"),
            Column("LAST", "last_index"),
            Column("COMMIT", "commit_index"),
            Column("APPLIED", "applied_index"),
            Column("HEARTBEAT", lambda row: _ms(row["heartbeat_ms"]), is_wide=True),
            Column("ELECTION", lambda row: _ms(row["election_timeout_ms"]), is_wide=True),
            Column("SESSIONS", "sessions", is_wide=True),
            Column("VERSION", "version", is_wide=True),
            Column("ADDRESS", "address"),
            Column("ERROR", lambda row: _trouble(row, votes), is_note=True),
        ),
        rows=rows,
        document={
            "leader": None if leader is None else leader.name,
            "term": max(terms, default=0),
            "nodes": rows,
            "peers": progress,
        },
    )


def peer_progress(leader: ManagerStatus) -> Listing:
    """List how much of the log each peer has, as the leader sees it."""
    return Listing(
        columns=(
            Column("PEER", "name"),
            Column("MATCH", "match"),
            Column("NEXT", "next"),
            Column("LAG", "lag"),
            Column("STATE", "state"),
            Column("ACTIVE", "active"),
        ),
        rows=[attrs.asdict(peer) for peer in leader.peers],
    )


def measures(answers: Sequence[Answer]) -> Listing:
    """List the measurements of each manager: medians and 99th percentiles of times, and counts."""
    statuses = [answer.status for answer in answers if answer.status is not None]
    return Listing(
        columns=(
            Column("MANAGER", "name"),
            Column("FSYNC P50/P99", lambda row: _ms(row["fsync_p50_ms"], row["fsync_p99_ms"])),
            Column("COMMIT P50/P99", lambda row: _ms(row["commit_p50_ms"], row["commit_p99_ms"])),
            Column("LAG P99/MAX", lambda row: _ms(row["loop_lag_p99_ms"], row["loop_lag_max_ms"])),
            Column("ELECTIONS", "elections"),
            Column("LEADER CHANGES", "leader_changes"),
            Column("SNAPSHOT", "snapshot_index"),
            Column("JOURNAL", lambda row: size(row["journal_bytes"])),
            Column("FREE", lambda row: size(row["free_bytes"])),
            Column("DROPPED", lambda row: _counted(row["dropped"])),
        ),
        rows=[{"name": s.name, **attrs.asdict(s.metrics, recurse=False)} for s in statuses],
    )


def _diverged(answers: Sequence[Answer]) -> dict[str, int]:
    """Return the managers whose state differs from that of most managers, each with the last log
    entry at which it did."""
    found = differences(answers)
    return {
        answer.name: max(at for _, other, at in found if other == answer.name)
        for answer in answers
        if sum(other == answer.name for _, other, _ in found) > len(answers) // 2
    }


def _trouble(row: Row, votes: Votes) -> object:
    """Return why a manager does not answer, or the problem that it reports of itself."""
    if row["raft_state"] == LOCKED:
        return "it waits for `meshswarm cluster unlock`"
    if row["diverged_at"] is not None:
        return f"its state diverged up to entry {row['diverged_at']}: its log says what to do"
    if row["recovering"]:
        return "recovering: it lost part of its log, and gets that from a majority of the others"
    no_vote = votes.why_not(NodeId(str(row["id"]))) if row["id"] else ""
    return row["error"] or no_vote or row["unfit_because"]


def _counted(dropped: object) -> str:
    assert isinstance(dropped, dict), f"counts by cause, not {dropped!r}"
    return ",".join(f"{cause}={count}" for cause, count in dropped.items() if count)


def _ms(*values: object) -> str:
    """Return `0.2/1.5 ms`, or `-` if a value was not measured yet."""
    if None in values:
        return "-"
    return "/".join(_short(value) for value in values) + " ms"


def _short(value: object) -> str:
    """Return a number with three digits, enough to compare. Whole numbers keep all digits."""
    return f"{value:.3g}" if isinstance(value, float) and value < 1_000 else f"{value:.0f}"


def _manager_row(answer: Answer) -> Row:
    status = answer.status
    if status is None:
        error = "" if answer.error is None else answer.error.message
        blank = dict.fromkeys(field.name for field in attrs.fields(ManagerStatus))
        maps = ("mesh", "differing", "voters", "unreached", "git_programs")
        unknown: dict[str, object] = {"peers": [], "fenced": [], **{name: {} for name in maps}}
        return {**blank, **unknown, "name": answer.name, "address": answer.address, "error": error}
    known = plain(status)
    assert isinstance(known, dict), "an attrs value is a map"
    return {
        **known,
        "address": answer.address,
        "error": "",
    }
