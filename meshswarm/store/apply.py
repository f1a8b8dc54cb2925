"""Apply log entries: each one turns a view into the next, with the same result on every node.

The result depends on nothing but the arguments. A command that cannot be carried out changes
nothing and is refused. `command_registry` has the handler of each command.
"""

from collections.abc import Iterable
from itertools import groupby
from typing import cast

from attrs import evolve, frozen

from meshswarm.errors import Conflict, MeshswarmError, SessionExpired
from meshswarm.formats.codec import Undecodable, stored_name
from meshswarm.ids import Index, Term
from meshswarm.store.command_registry import REGISTRY, Result
from meshswarm.store.commands import Batch, Command, Group, Simple, decode_command
from meshswarm.store.handlers.git.tracking import record_events, track_stacks
from meshswarm.store.log_entry import LogEntry, Request
from meshswarm.store.outcome import MAX_ANSWERS, MAX_CLIENTS, ClientSession, Outcome
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Key, View


@frozen(kw_only=True)
class Applied:
    """The next view, the outcome of the command, and the rows that have changed."""

    view: View
    outcome: Outcome
    changed: frozenset[Key]


def apply(view: View, *, index: Index, term: Term, data: bytes) -> Applied:
    """Apply one NORMAL log entry. Empty or unreadable data is refused, and never raises an error.

    All nodes of one version refuse an unreadable command alike. So a new kind of command is
    proposed only once all members know it.
    """
    try:
        entry = LogEntry.decoded(data)
    except Undecodable as error:
        return _applied(Transaction(view, index, term, 0), Outcome.refused(index, error))
    transaction = Transaction(view, index, term, entry.at_ms)
    transaction.by = entry.by
    try:
        if entry.request is None:
            outcome = _run(transaction, decode_command(entry.command))
        else:
            outcome = _run_once(transaction, entry.request, entry.command)
    except Undecodable as error:
        outcome = Outcome.refused(index, error)
    if view.git_stacks:
        track_stacks(transaction, view)
    if transaction.view.git_sources:
        record_events(transaction, view)
    return _applied(transaction, outcome)


def advance(view: View, *, index: Index, term: Term) -> View:
    """Return the view after an entry without a command: a no-op or a membership change."""
    return evolve(view, index=index, term=term)


def apply_command(view: View, command: Command) -> Applied:
    """Apply a command at the view's own index. Controllers use this to see what a command would
    do."""
    transaction = Transaction(view, view.index, view.term, view.clock_ms)
    outcome = _run(transaction, command)
    return _applied(transaction, outcome)


def _applied(transaction: Transaction, outcome: Outcome) -> Applied:
    return Applied(view=transaction.view, outcome=outcome, changed=transaction.changed)


def _run_once(transaction: Transaction, request: Request, command: bytes) -> Outcome:
    """Carry out a client's request, or return the first outcome if it was carried out before."""
    view = transaction.view
    session = view.clients.get(request.client)
    known = session.answers.get(request.sequence) if session else None
    if known is not None:
        return known
    error = _unanswerable(view, session, request)
    if error is not None:
        return Outcome.refused(view.index, error)
    session = session or ClientSession(id=request.client)
    outcome = _run(transaction, decode_command(command))
    session = session.with_answer(request.sequence, request.acknowledged, outcome)
    transaction.put_client(session, most=MAX_CLIENTS)
    return outcome


def _unanswerable(
    view: View, session: ClientSession | None, request: Request
) -> MeshswarmError | None:
    """Return why a request without a known answer must not be carried out; None if it may be.

    A client's first request creates its session. If the client has no session, the cluster may have
    forgotten it, and this request may have been carried out before. That is impossible if the
    client started after the last use of every forgotten session, which the log indexes show without
    a clock.
    """
    if session is None:
        if request.opened_at >= view.forgotten_at:
            return None
        return SessionExpired(
            "the cluster no longer remembers what this client sent before",
            hint="look at what the cluster did, then send what is missing from a new client",
        )
    if request.sequence <= session.acknowledged:
        return Conflict(f"request {request.sequence} was answered, and its answer acknowledged")
    if len(session.answers) >= MAX_ANSWERS and request.acknowledged <= session.acknowledged:
        return Conflict(f"this client has {MAX_ANSWERS} answers that it never acknowledged")
    return None


def _run(transaction: Transaction, command: Command) -> Outcome:
    match command:
        case Group():
            return _run_group(transaction, command)
        case Batch():
            return _run_batch(transaction, command)
        case _:
            return carry_out(transaction, command)


def _run_group(transaction: Transaction, group: Group) -> Outcome:
    """Carry out each command separately, with an outcome for each."""
    index, parts = transaction.view.index, list[Outcome]()
    for is_batch, some in groupby(group.commands, lambda command: type(command) is Batch):
        if is_batch:
            parts += [_run_batch(transaction, cast(Batch, batch)) for batch in some]
        else:
            results = carry_out_all(transaction, cast(Iterable[Simple], some))
            parts += [_outcome(index, result) for result in results]
    return Outcome(index=index, parts=tuple(parts))


def _run_batch(transaction: Transaction, batch: Batch) -> Outcome:
    """Carry out each command separately. The effects name the commands that were refused."""
    results = carry_out_all(transaction, batch.commands)
    effects = [
        (stored_name(type(command)), f"refused: {result.message}")
        for command, result in zip(batch.commands, results, strict=True)
        if isinstance(result, MeshswarmError)
    ]
    return Outcome.done(transaction.view.index, tuple(effects))


def carry_out_all(transaction: Transaction, commands: Iterable[Simple]) -> list[Result]:
    """Carry out commands one after the other. Returns the effects or the refusal of each."""
    results: list[Result] = []
    for kind, some in groupby(commands, type):
        together = REGISTRY[kind].together
        if together is None:
            results += [_carry_out(transaction, command) for command in some]
        else:
            results += together(transaction, list(some))
            transaction.keep()
    return results


def carry_out(transaction: Transaction, command: Simple) -> Outcome:
    """Carry out one command. A refused command writes nothing."""
    return _outcome(transaction.view.index, _carry_out(transaction, command))


def _carry_out(transaction: Transaction, command: Simple) -> Result:
    try:
        effects = REGISTRY[type(command)].handler(transaction, command)
    except MeshswarmError as error:
        transaction.undo()
        return error
    transaction.keep()
    return effects


def _outcome(index: Index, result: Result) -> Outcome:
    if isinstance(result, MeshswarmError):
        return Outcome.refused(index, result)
    return Outcome.done(index, result)
