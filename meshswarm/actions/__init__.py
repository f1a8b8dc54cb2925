"""Carry out the changes that users ask for: prepare, check, plan, propose and wait.

An action is a coroutine that takes a `Client`. The command line, the dashboard, Docker's API and
Python programs all call the same actions, so each rule holds for every front end.

*Invariants:* nothing here prints. Warnings and progress go to a callback as the values of `events`,
the result is returned, and a refusal is raised before the stack or service is proposed. Only
`stacks`, `builds`, `files` and `simulation` load `compose`, which a manager must not import.

Reading order: `events`, `services.change` (the short way, for single services), `checks.before`,
`stacks.prepare`, `stacks.deploy`, `waiting.wait`, `stacks.dry_run`. Deliberately absent: options
and output (`cli`), and the decisions that follow an accepted change (`control`).
"""
