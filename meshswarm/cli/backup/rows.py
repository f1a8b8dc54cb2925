"""Describe backups, restores and their plan, for programs and for people."""

from collections.abc import Iterator, Sequence

from attrs import asdict

from meshswarm.actions.backups.opening import state_of
from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.features.backup.decide.copies import REPLACED, Copy
from meshswarm.features.backup.decide.orders import never_saved, next_backup_ms, next_drill_ms
from meshswarm.formats.wording import age, first_few, listed, size, utc_time
from meshswarm.model.backup import Backup, Part, Restore
from meshswarm.reports.wording import instant
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View


def part_row(part: Part) -> Row:
    """Return a part of a backup."""
    return {
        "kind": part.kind.value,
        "name": part.name,
        "node": part.node or None,
        "snapshot": part.snapshot or None,
        "size_bytes": part.size_bytes,
        "added_bytes": part.added_bytes,
        "shrunk": part.has_shrunk,
        "changed_while_read": part.is_torn,
        "failure": part.failure or None,
    }


def backup_row(backup: Backup) -> Row:
    """Return a backup."""
    saved = [part for part in backup.parts if part.snapshot]
    ended = "whole" if backup.is_whole else "partial" if saved else "failed"
    notes = [f"{part.name} has shrunk" for part in saved if part.has_shrunk]
    notes += [f"{part.name} changed while it was read" for part in saved if part.is_torn]
    return {
        "name": backup.id,
        "started_at": instant(backup.started_at_ms),
        "ended_at": instant(backup.ended_at_ms) if backup.ended_at_ms else None,
        "state": ended if backup.ended_at_ms else "running",
        "size_bytes": sum(part.size_bytes for part in saved),
        "added_bytes": sum(part.added_bytes for part in saved),
        "message": backup.summary or first_few(notes, 2),
        "parts": [part_row(part) for part in backup.parts],
    }


def _state(row: Row) -> str:
    return str(row["state"]).replace("whole", "complete")


def backup_listing(rows: Sequence[Backup], now_ms: int) -> Listing:
    """Return a table of backups."""
    by_id = {row.id: row for row in rows}

    def contents(row: Row) -> str:
        saved = [part for part in by_id[str(row["name"])].parts if part.snapshot]
        return first_few(list(dict.fromkeys(part.name for part in reversed(saved))), 4)

    columns = (
        Column("BACKUP", "name", is_kept=True),
        Column("AGE", lambda row: age(by_id[str(row["name"])].started_at_ms, now_ms), is_kept=True),
        Column("STATE", _state, is_kept=True),
        Column("SIZE", lambda row: size(row["size_bytes"])),
        Column("NEW", lambda row: size(row["added_bytes"])),
        Column("CONTENTS", contents),
        Column("MESSAGE", "message", is_note=True),
    )
    empty = "there is no backup yet; `meshswarm backup run` makes one"
    return Listing(columns=columns, rows=[backup_row(backup) for backup in rows], if_empty=empty)


def copy_row(view: View, copy: Copy) -> Row:
    """Return the keys that a copy of any kind has besides those of a backup."""
    return {
        "kind": copy.kind,
        "place": name_of(view, copy.origin.node_id) if copy.origin else "repository",
        "reason": copy.reason,
        "expires_at": instant(copy.expires_ms) if copy.expires_ms else None,
    }


def copy_listing(view: View, copies: Sequence[Copy]) -> Listing:
    """Return a table of copies, with their times as `--at` reads them."""
    by_name = {copy.name: copy for copy in copies}

    def time(row: Row) -> str:
        return utc_time(by_name[str(row["name"])].content.started_at_ms).removesuffix(" UTC")

    def contents(row: Row) -> str:
        saved = [part.name for part in by_name[str(row["name"])].content.parts if part.snapshot]
        return first_few(list(dict.fromkeys(saved)), 3)

    def why(row: Row) -> str:
        copy = by_name[str(row["name"])]
        words = {"whole": "", "running": f"{copy.reason}, still running"}
        state = words.get(str(row["state"]), row["state"])
        end = "kept until `backup rm`" if copy.kind == REPLACED else ""
        end = f"kept until {utc_time(copy.expires_ms)}" if copy.expires_ms else end
        return "; ".join(map(str, filter(None, (state or copy.reason, row["message"], end))))

    columns = (
        Column("NAME", "name", is_kept=True),
        Column("TIME (UTC)", time, is_kept=True),
        Column("SIZE", lambda row: size(row["size_bytes"]) if row["size_bytes"] else None),
        Column("NEW", lambda row: size(row["added_bytes"]), is_wide=True),
        Column("PLACE", "place", is_kept=True),
        Column("CONTENTS", contents),
        Column("WHY", why, is_note=True),
    )
    way = "backup run" if backups.plan_of(view) else "backup enable REPOSITORY"
    empty = f"there is no backup yet, and no other copy; begin with `meshswarm {way}`"
    rows = [{**backup_row(copy.content), **copy_row(view, copy)} for copy in copies]
    return Listing(columns=columns, rows=rows, if_empty=empty)


def restore_row(view: View, row: Restore) -> Row:
    """Return a restore or a drill."""
    return {
        "name": row.title,
        "backup": row.backup,
        "node": name_of(view, row.node_id),
        "state": ("failed" if row.failure else "done") if row.is_over else "running",
        "message": state_of(view, row),
        "ended_at": instant(row.ended_at_ms) if row.ended_at_ms else None,
    }


def restore_listing(view: View, rows: Sequence[Restore]) -> Listing:
    """Return a table of restores or drills."""
    columns = (
        Column("NAME", "name", is_kept=True),
        Column("BACKUP", "backup"),
        Column("NODE", "node"),
        Column("RESULT", "message", is_note=True),
    )
    return Listing(columns=columns, rows=[restore_row(view, restore) for restore in rows])


def status_document(view: View, now_ms: int) -> Row:
    """Return the plan, and how well it works."""
    plan, rows = backups.find_plan(view), _by_time(view)
    backup_ms, drill_ms = next_backup_ms(view, plan), next_drill_ms(plan)
    return {
        "repository": plan.repository,
        "state": "held" if plan.is_held else "enabled" if plan.is_enabled else "disabled",
        "schedule": plan.schedule or None,
        "drill_schedule": plan.drills or None,
        "timezone": plan.timezone,
        "keep": asdict(plan.keep) if plan.keep else None,
        "next_backup_at": instant(backup_ms) if backup_ms else None,
        "next_drill_at": instant(drill_ms) if drill_ms else None,
        "last_backup": next(map(backup_row, backups.newest_first(view)), None),
        "drills": [restore_row(view, restore) for restore in rows if restore.is_drill],
        "restores": [restore_row(view, restore) for restore in rows if restore.swaps],
        "opened": [
            restore_row(view, restore)
            for restore in rows
            if restore.opening and not restore.is_over
        ],
        "unsaved": sorted({data.name for data in backups.unsaved(view)}),
        "excluded": _excluded(view),
        "troubles": [
            f"{trouble.text}: {trouble.command}" for trouble in backups.troubles(view, now_ms)
        ],
    }


def status_lines(view: View, now_ms: int) -> Iterator[tuple[str, str]]:
    """Yield the same for people, as headings with their texts. Troubles come first."""
    plan = backups.find_plan(view)

    def due(at_ms: int | None, schedule: str) -> str:
        return f"{utc_time(at_ms)} ({schedule} in {plan.timezone})" if at_ms else "not scheduled"

    if plan.is_held:
        yield "on hold", f"this cluster was restored; {backups.RESUME}"
    elif not plan.is_enabled:
        yield "disabled", "to follow the schedules again: meshswarm backup enable"
    yield from (
        ("trouble", f"{trouble.text}: {trouble.command}")
        for trouble in backups.troubles(view, now_ms)
    )
    yield "repository", plan.repository
    for last in backups.newest_first(view)[:1]:
        when, state = utc_time(last.started_at_ms), _state(backup_row(last))
        yield "last backup", f"{when}, {age(last.started_at_ms, now_ms)} ago, {state}"
    yield "next backup", due(next_backup_ms(view, plan), plan.schedule)
    yield "next drill", due(next_drill_ms(plan), plan.drills)
    rules = asdict(plan.keep).items() if plan.keep else ()
    yield "keep", ",".join(f"{rule}={amount}" for rule, amount in rules if amount) or "all"
    unnamed = never_saved(view)
    yield "not saved yet", ", ".join(sorted({data.name for data in backups.unsaved(view)}))
    yield "excluded", ", ".join(_excluded(view))
    yield "never saved", f"the unnamed volumes of {listed(unnamed)}" if unnamed else ""
    yield from work_lines(view, now_ms)


def work_lines(view: View, now_ms: int) -> Iterator[tuple[str, str]]:
    """Yield the last drills, the restores of the last day, and the open copies."""
    for row in _by_time(view):
        is_recent = row.swaps and now_ms - row.ended_at_ms < 24 * 3_600_000
        if row.is_drill or not row.is_over or is_recent:
            text = f"{row.title}, {age(row.started_at_ms, now_ms)} ago, {state_of(view, row)}"
            yield row.work, text


def _excluded(view: View) -> list[str]:
    data = backups.data_in(view)
    folders = {f"{volume.name}/{folder}" for volume in data for folder in volume.skipped}
    return sorted(folders | {volume.name for volume in data if volume.is_excluded})


def _by_time(view: View) -> list[Restore]:
    return sorted(view.restores.values(), key=lambda row: (row.started_at_ms, row.title))
