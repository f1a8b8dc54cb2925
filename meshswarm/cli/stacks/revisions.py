"""`meshswarm stack history|diff|rollback`: list, compare and restore the revisions of a stack."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.stacks.addresses import addresses_of
from meshswarm.actions.stacks.revision_changes import differences
from meshswarm.actions.stacks.revisions import HISTORY, number_of, secrets_in_words
from meshswarm.actions.stacks.rollback import plan_rollback, roll_back
from meshswarm.actions.waiting.wait import TABLES
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.stacks.ending import say_addresses
from meshswarm.cli.stacks.project import Message, WithData, Yes, consents
from meshswarm.cli.terminal import messages
from meshswarm.cli.terminal.arguments import Stack
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Format, Output, Timeout, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show_document
from meshswarm.cli.terminal.progress import act
from meshswarm.client import Client
from meshswarm.errors import Denied, NotFound
from meshswarm.formats.text_codes import without_output
from meshswarm.formats.wording import plain_line
from meshswarm.model.git import SHORT_COMMIT
from meshswarm.model.stack_revision import StackRevision
from meshswarm.reports.git import outcome_remark
from meshswarm.reports.plain import plain, without_defaults
from meshswarm.reports.wording import instant
from meshswarm.store.lookups.stack_revisions import find_revision, has_history, revisions_of
from meshswarm.store.view import Table, View


def revision_row(revision: StackRevision) -> Row:
    """Return a revision for programs."""
    return {
        "revision": revision.number,
        "created": instant(revision.created_at_ms),
        "by": revision.by or None,
        "commit": revision.note.commit or None,
        "author": revision.origin.author or None,
        "message": revision.note.message,
        "restores": revision.restores or None,
        "outcome": revision.outcome.value,
        "reason": without_output(revision.reason),  # release 0.6 has stored the output
    }


def _notes(rows: list[Row], row: Row) -> str:
    """Return what a revision restores, back to the deploy that made it, and its texts."""
    restored = {other["revision"]: other["restores"] for other in rows}
    origin = row["restores"]
    while restored.get(origin):
        origin = restored[origin]
    restores = f"rollback to {row['restores']}" if row["restores"] else ""
    restores += f", which restored {origin}" if origin != row["restores"] else ""
    return "; ".join(str(part) for part in (restores, row["message"], row["reason"]) if part)


def history(
    ctx: typer.Context,
    stack: Stack,
    revision: Annotated[
        int | None,
        typer.Argument(
            help="Print this revision with its resolved services and jobs. "
            "Only -o yaml and -o json include the defaults.",
            metavar="[REVISION]",
            min=1,
            show_default="a list of all",
        ),
    ] = None,
    filters: Filters = None,
    watch: Watch = False,
    output: Output = None,
) -> None:
    """List the revisions of a stack, and how they ended.

    Example: `meshswarm stack history shop`, `meshswarm stack history shop 3`
    """
    options = options_of(ctx, output)

    async def make(_: Client, view: View) -> Listing:
        listing, row = _listing(view, stack), view.git_stacks.get(stack)
        if row is not None and row.outcome.is_bad and not row.revision and not watch:
            say("note: " + "\n".join(outcome_remark(row).lines()))  # the commit has no revision
        return listing

    if revision is None:
        show_list(options, (*HISTORY, Table.GIT_STACKS), make, filters=filters, watch=watch)
        return
    if filters or watch:
        raise typer.BadParameter("--filter and --watch are for the list; leave REVISION out")
    found = find_revision(ask(options, lambda client: client.read(*HISTORY)), stack, revision)
    is_whole = options.wants_document
    spec = plain(found.spec) if is_whole else without_defaults(found.spec)
    show_document(options, {**revision_row(found), "spec": spec})


def _listing(view: View, stack: str) -> Listing:
    if not has_history(view, stack):
        hint = f"meshswarm why {stack}" if stack in view.git_stacks else "meshswarm stack ls"
        raise NotFound(f"there is no stack {stack!r}", hint=hint)
    rows = [revision_row(revision) for revision in revisions_of(view, stack)]
    empty = f"stack {stack} has no revisions; its next `meshswarm up` makes one"
    present = number_of(view, stack)
    if present and not rows:
        raise Denied(
            f"this key is limited to other stacks, and cannot read the revisions of {stack}"
        )
    columns = (
        Column(
            "REVISION",
            lambda row: f"{present} (present)" if row["revision"] == present else row["revision"],
            is_kept=True,
        ),
        Column(
            "CREATED (UTC)", lambda row: str(row["created"] or "")[:16].replace("T", " ") or None
        ),
        Column("BY", lambda row: row["by"] or ("the cluster" if row["restores"] else None)),
        Column("COMMIT", lambda row: str(row["commit"] or "")[:SHORT_COMMIT] or None),
        *([Column("AUTHOR", "author")] if any(row["author"] for row in rows) else []),
        Column("OUTCOME", lambda row: str(row["outcome"]).replace("_", " "), is_kept=True),
        Column("MESSAGE", partial(_notes, rows), is_note=True),
    )
    return Listing(columns=columns, rows=rows, name_key="revision", if_empty=empty)


def diff(
    ctx: typer.Context,
    stack: Stack,
    old: Annotated[int, typer.Argument(help="The revision to start from.", metavar="A", min=1)],
    new: Annotated[
        int | None,
        typer.Argument(
            help="The revision to compare it with.", metavar="[B]", min=1, show_default="the latest"
        ),
    ] = None,
    output: Output = None,
) -> None:
    """Print what differs between two revisions of a stack.

    Secrets, configs and environment variables are named, but their values are not shown.

    Example: `meshswarm stack diff shop 3 4`
    """
    options = options_of(ctx, output)
    view = ask(options, lambda client: client.read(*HISTORY))
    first = find_revision(view, stack, old)
    second = find_revision(view, stack, new or revisions_of(view, stack)[-1].number)
    found = differences(first, second)
    if options.wants_document:
        show_document(options, plain(found))
        return
    if not found:
        say(f"revisions {first.number} and {second.number} do not differ")
    elif new is None:
        say(f"from stack revision {first.number} to the latest, {second.number}:")
    for difference in found:
        if options.format is Format.NAME:
            print(plain_line(difference.name))
            continue
        print(plain_line(f"{difference.kind} {difference.name} {difference.verb}"))
        for change in difference.changes:
            print(f"  {plain_line(str(change))}")
            if change.is_long:
                print(f"    - {plain_line(change.old or '')}\n    + {plain_line(change.new or '')}")


def rollback(
    ctx: typer.Context,
    stack: Stack,
    to: Annotated[
        int | None,
        typer.Option(
            metavar="REVISION",
            min=1,
            help="The stack revision to return to. `stack history` lists them.",
            show_default="the last that differs and has worked",
        ),
    ] = None,
    message: Message = "",
    yes: Yes = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    with_data: WithData = False,
) -> None:
    """Return a whole stack to an earlier revision.

    Services, jobs, configs, secrets and images return together, and the command waits until they
    run. Without `--with-data`, data in volumes stays as it is, and a migration that has completed
    does not run again.

    Example: `meshswarm stack rollback shop --to 3`
    """
    options = options_of(ctx, output)
    planning = partial(plan_rollback, stack=stack, to=to, message=message, with_data=with_data)
    plan = ask(options, partial(planning, tell=options.on_notice))
    if plan.loss:
        messages.confirm(plan.loss, "Roll back?", yes=yes)
    wait_s = None if detach else timeout
    action = partial(
        roll_back,
        plan=plan,
        with_secrets=consents(secrets_in_words(plan.secrets) if plan.secrets else "", yes=yes),
        with_empty_volumes=consents(plan.emptiness, yes=yes),
        wait_s=wait_s,
    )
    act(options, action, f"meshswarm ps {stack}")
    if not detach:
        view = ask(options, lambda client: client.read(*TABLES, Table.HTTP_ENTRIES))
        for name, addresses in sorted(addresses_of(view, stack).items()):
            say_addresses(name, addresses)
