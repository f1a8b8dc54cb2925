"""Filter and watch the rows of lists, for `--filter` and `--watch`.

A filter names a key of the rows, as in JSON: `state=running`, `node!=n1`, `label=disk=ssd`.
"""

from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager
from typing import Annotated

import typer
from attrs import evolve, frozen
lazy from rich.live import Live

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.options import Format, Options, Output, Stale, When, options_of
from meshswarm.cli.terminal.output import (
    Drawn,
    Listing,
    Row,
    cell,
    cells,
    plain_table,
    show,
    show_json_line,
    terminal_width,
)
lazy from meshswarm.cli.terminal.console import PlainConsole
lazy from meshswarm.cli.terminal.key_value_options import split_pair
lazy from meshswarm.client import Client
lazy from meshswarm.store.view import Table, View

Filters = Annotated[
    list[str] | None,
    typer.Option(
        "--filter",
        "-f",
        metavar="KEY=VALUE",
        help="Show only rows with this value, or with KEY!=VALUE only the others. The keys are "
        "those of `-o json`. A row must pass all filters.",
    ),
]
"""The option `--filter`, which every list takes."""

Watch = Annotated[
    bool,
    typer.Option(
        "--watch",
        "-w",
        help="Keep running, and show each change. In a pipe only changed rows are printed.",
    ),
]
"""The option `--watch`, which every list takes."""

ALSO_CALLED = {"label": "labels", "status": "state", "desired_state": "desired"}
"""Docker's names of keys for which the rows have other names."""

Make = Callable[["Client", "View"], Awaitable[Listing]]
"""Makes the listing of a view. It may ask the cluster for more."""


@frozen
class Filter:
    """A condition on a row."""

    key: str
    value: str
    is_not: bool = False

    def holds(self, row: Row) -> bool:
        """Return whether the row passes. In a list one matching item is enough."""
        return self._is_so(row[self.key]) is not self.is_not

    def _is_so(self, found: object) -> bool:
        if isinstance(found, list | tuple):
            return any(self._is_so(item) for item in found)
        if isinstance(found, dict):
            name, equals, value = self.value.partition("=")
            return name in found and (not equals or cell(found[name]) == value)
        text = "" if found in (None, "") else cell(found)
        return text.lower() == self.value.lower()


def parse_filters(texts: Sequence[str] | None) -> tuple[Filter, ...]:
    """Parse the values of `--filter`; raise a usage error for a text that is not KEY=VALUE."""
    if not texts:
        return ()
    found = []
    for text in texts:
        key, value = split_pair(text, "KEY=VALUE", "--filter")
        if not key.strip("!"):
            message = f"{text!r} is not KEY!=VALUE: KEY is missing"
            raise typer.BadParameter(message, param_hint="--filter")
        found.append(Filter(key.rstrip("!").replace("-", "_"), value, key.endswith("!")))
    return tuple(found)


def filtered(listing: Listing, filters: Sequence[Filter]) -> Listing:
    """Return the listing with only the rows that pass all filters.

    Docker's names of keys work too.
    """
    if not filters or not listing.rows:
        return listing
    known = listing.rows[0].keys()
    wanted = [
        evolve(each, key=also) if each.key not in known and also in known else each
        for each in filters
        for also in [ALSO_CALLED.get(each.key, each.key)]
    ]
    for each in wanted:
        if each.key not in known:
            raise typer.BadParameter(
                f"rows have no {each.key!r}; they have {', '.join(known)}", param_hint="--filter"
            )
    rows = [row for row in listing.rows if all(each.holds(row) for each in wanted)]
    return evolve(listing, rows=rows, if_empty="no row passes the filter")


def list_command(*tables: Table) -> Callable[[Make], Callable[..., None]]:
    """Turn the maker of a listing into a command with the options that all lists have."""

    def decorate(make: Make) -> Callable[..., None]:
        def command(
            ctx: typer.Context,
            filters: Filters = None,
            watch: Watch = False,
            stale: Stale = False,
            output: Output = None,
            quiet: Annotated[
                bool, typer.Option("--quiet", "-q", help="The same as `-o name`.")
            ] = False,
        ) -> None:
            options = options_of(ctx, Format.NAME if quiet else output, stale=stale)
            show_list(options, tables, make, filters=filters, watch=watch)

        command.__name__, command.__doc__ = make.__name__, make.__doc__
        return command

    return decorate


def show_list(
    options: Options,
    tables: Sequence[Table],
    make: Make,
    *,
    filters: Sequence[str] | None = None,
    watch: bool = False,
) -> None:
    """Read the tables and print the listing of `make`; with `watch` also print every change."""

    async def once(client: Client) -> Listing:
        return await make(client, await client.read(*tables))

    async def ever(client: Client) -> AsyncGenerator[Listing]:
        async with aclosing(client.watch(*tables)) as newer:
            async for view in newer:
                yield await make(client, view)

    show_listings(options, once, ever, filters=filters, watch=watch)


def show_listings(
    options: Options,
    once: Callable[[Client], Awaitable[Listing]],
    ever: Callable[[Client], AsyncGenerator[Listing]],
    *,
    filters: Sequence[str] | None,
    watch: bool,
) -> None:
    """Print the listing of `once`, or with `watch` those of `ever` as they come."""
    chosen = parse_filters(filters)

    async def draw_all(client: Client) -> None:
        with _drawing(options) as draw:
            async with aclosing(ever(client)) as listings:
                async for listing in listings:
                    draw(filtered(listing, chosen))

    if watch:
        ask(options, draw_all)
    else:
        show(options, filtered(ask(options, once), chosen))


@contextmanager
def _drawing(options: Options) -> Iterator[Callable[[Listing], None]]:
    """Yield a function that shows a listing again and again.

    On a terminal it redraws the listing, and in a pipe it prints the changes.
    """
    if terminal_width(options) is None or options.format not in (Format.TABLE, Format.WIDE):
        yield Changes(options)
        return
    is_wide = options.format is Format.WIDE
    console = PlainConsole(color_system=None if options.color is When.NEVER else "auto")
    with Live(console=console, auto_refresh=False) as live:
        yield lambda listing: live.update(Drawn(listing, wide=is_wide), refresh=True)


class Changes:
    """Prints a listing, then a line for each new, changed or removed row."""

    def __init__(self, options: Options) -> None:
        self._options = options
        self._shown: dict[str, Row] | None = None

    def __call__(self, listing: Listing) -> None:
        """Print the differences from the previous listing."""
        rows = {str(row[listing.key]): row for row in listing.rows}
        before = self._shown or {}
        changed = [row for key, row in rows.items() if before.get(key) != row]
        gone = [row for key, row in before.items() if key not in rows]
        is_first, self._shown = self._shown is None, rows
        if self._options.format in (Format.JSON, Format.YAML):
            for row in changed:
                show_json_line(row)
            for row in gone:
                show_json_line({listing.key: row[listing.key], "removed": True})
        elif self._options.format is Format.NAME:
            show(self._options, evolve(listing, rows=changed))
        elif is_first or changed:
            self._print(listing, changed, headings=is_first)
        if self._options.format not in (Format.JSON, Format.YAML):
            for row in gone:
                print(f"{row[listing.name_key]} is gone", flush=True)

    def _print(self, listing: Listing, changed: Sequence[Row], *, headings: bool) -> None:
        """Print these rows as they are in the whole table, so that the columns stay aligned."""
        names, rows = cells(listing, wide=self._options.format is Format.WIDE)
        head, *lines = plain_table(names, rows)
        keys = {row[listing.key] for row in changed}
        found = zip(lines, listing.rows, strict=True)
        matching = [line for line, row in found if row[listing.key] in keys]
        print("\n".join([head, *matching] if headings else matching), flush=True)
