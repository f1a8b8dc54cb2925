"""Make the rows of `git ls`, `inspect` and `keys`. Pure. The keys of rows are the JSON contract."""

from collections.abc import Iterable, Sequence

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.formats.wording import age, listed
from meshswarm.model.git import HOOKS, Folder, GitSource, Keys, SyncOutcome
from meshswarm.reports import git as words
from meshswarm.reports.explain.slots import is_down
from meshswarm.reports.wording import instant
from meshswarm.store.lookups.git import folders_of
from meshswarm.store.view import View

AUTHOR_WIDTH = 18

WARNED_MS = 3_600_000
"""How long the list shows the warnings of a good deploy. They describe the cluster of that time."""

NO_SOURCE = "the cluster follows no repository yet; `meshswarm git add URL` adds one"


def stacks(view: View, sources: Iterable[GitSource], now_ms: int) -> Listing:
    """List the stacks of these sources."""

    def author(row: Row) -> str:
        name = str(row["author"] or "")
        return name if len(name) <= AUTHOR_WIDTH else f"{name[: AUTHOR_WIDTH - 1]}…"

    def state(row: Row) -> object:
        if row["source_state"] not in ("following", "reading"):
            return f"{row['state']}, {row['source_state']}"
        is_unread = row["name"] in view.git_sources[str(row["source"])].unread
        return f"{row['state']}, unreadable" if is_unread else row["state"]

    def message(row: Row) -> str:
        stack = view.git_stacks[str(row["name"])]
        source = view.git_sources[stack.source]
        is_first = folders_of(view, source)[0].stack == stack.name
        remarks = words.source_remarks(view, source, now_ms) if is_first else []
        remarks += words.stack_remarks(view, stack, now_ms, names_commit=False)
        more = f"meshswarm git inspect {source.name}"
        lines = [line for remark in remarks for line in remark.lines(more)]
        services = view.services_of(stack.name) if stack.outcome is SyncOutcome.SUCCEEDED else ()
        if down := [service.spec.name for service in services if is_down(view, service)]:
            lines.append(f"no task of {listed(down, most=3)} runs: meshswarm why {down[0]}")
        is_recent = (
            stack.outcome is not SyncOutcome.SUCCEEDED or now_ms < stack.since_ms + WARNED_MS
        )
        lines += [words.waiting_line(stack), words.warning_line(stack) if is_recent else ""]
        return "\n".join(filter(None, lines))

    return Listing(
        columns=(
            Column("STACK", "name", is_kept=True),
            Column("SOURCE", "source"),
            Column("BRANCH", "branch", is_wide=True),
            Column("PATH", "path", is_wide=True),
            Column("COMMIT", lambda row: view.git_stacks[str(row["name"])].commit.short),
            Column("AUTHOR", author),
            Column("STATE", state, is_kept=True),
            Column("AGE", lambda row: age(view.git_stacks[str(row["name"])].since_ms, now_ms)),
            Column("SUBJECT", "subject", is_wide=True),
            Column("MESSAGE", message, is_note=True, has_lines=True),
        ),
        rows=[
            stack_row(view, git_source, folder)
            for git_source in sources
            for folder in folders_of(view, git_source)
        ],
        if_empty=NO_SOURCE,
    )


def stack_row(view: View, source: GitSource, folder: Folder) -> Row:
    """Return the row of a stack that follows git."""
    stack = view.git_stacks[folder.stack]
    return {
        "name": stack.name,
        "source": source.name,
        "source_state": words.source_state(view, source),
        "trouble": source.trouble.splitlines(),
        "branch": source.branch or None,
        "path": folder.path,
        "commit": stack.commit.id or None,
        "author": stack.commit.author or None,
        "subject": stack.commit.subject or None,
        "state": words.stack_state(stack),
        "outcome": stack.outcome.value,
        "since": instant(stack.since_ms),
        "step": words.step_of(stack) or None,
        "reasons": stack.reason.splitlines(),
        "warnings": list(stack.warnings),
        "revision": stack.revision or None,
        "running_commit": stack.applied.id or None,
        "drift": [
            {"part": part, "what": drift.what, "by": drift.by, "at": instant(drift.at_ms)}
            for part, drift in sorted(stack.drift.items())
        ],
        "held_by": stack.held_by or None,
    }


def source_row(view: View, source: GitSource) -> Row:
    """Return a source with its stacks, and with the public parts of its login."""
    spec, login = source.spec, source.spec.login
    return {
        "name": spec.name,
        "url": spec.url,
        "branch": source.branch or None,
        "state": words.source_state(view, source),
        "trouble": source.trouble.splitlines(),
        "trouble_since": instant(source.trouble_since_ms),
        "commit": source.commit.id or None,
        "poll_s": spec.poll_s,
        "mend": spec.mends,
        "build_on": spec.build_on or None,
        "role": spec.access.role.value,
        "allowed_powers": list(spec.access.powers),
        "allowed_stacks": list(spec.access.stacks) or None,
        "has_login": login is not None,
        "deploy_key": (login and login.deploy_key) or None,
        "host_keys": list(login.host_keys) if login else [],
        "stacks": [stack_row(view, source, folder) for folder in folders_of(view, source)],
    }


def keys_row(keys: Keys, source: GitSource | None, urls: Sequence[str]) -> Row:
    """Return what a repository and its server need from the cluster."""
    return {
        "age_recipient": keys.age_recipient,
        "deploy_key": (source and source.spec.login and source.spec.login.deploy_key) or None,
        "webhook_path": source and HOOKS + source.name,
        "webhook_urls": list(urls),
        "webhook_secret": keys.webhook_secret or None,
    }
