"""The command line: typer commands, and how their results are printed.

*Invariants:* stdout is data, and messages go to stderr. Every listing has the same five formats,
and its JSON keys are never renamed or removed. Every wait has a deadline and ends with a reason.
`main` alone prints errors and turns them into exit codes.

Reading order: `main`, `lazy`, `terminal.options`, `contexts.connection` (which cluster),
`terminal.rows` (pure: makes rows from a view), `terminal.output`, `terminal.progress` (prints the
events of actions), then a module or folder for each group of commands. Deliberately absent: the
rules and steps of a change (`actions`), and reading Compose files (`compose`).

An import is `lazy` if it is slow to load, and `main`, `ps` or the other commands of the module do
not need it. attrs and typer read annotations, which loads the names in fields and parameters.
"""
