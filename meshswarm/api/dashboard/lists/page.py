"""Define a page of tables, and what it is made from."""

from collections.abc import Mapping, Sequence

from attrs import Factory, evolve, frozen

from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.models.survey import Survey
from meshswarm.api.dashboard.models.words import Age, Link, Part, Sentence, job_link, service_link
from meshswarm.ids import ServiceId
from meshswarm.model.access import Access
from meshswarm.model.vitals import Requests
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.verdict import Verdicts
from meshswarm.reports.wording import Tone
from meshswarm.store.view import View

MAX_ROWS = 200
"""The rows that one table shows. The search looks at all rows."""

Cell = Part | tuple[Part, ...]


@frozen(kw_only=True)
class Reading:
    """The cluster as one caller reads it, and the object that the caller asks for."""

    view: View
    """Without the tables and stack revisions that the caller may not read."""
    survey: Survey
    access: Access
    name: str = ""
    revision: int = 0
    """A revision of the named stack; 0 for the latest."""
    problems: Sequence[Problem] = ()
    verdicts: Verdicts = Factory(dict)
    requests: Mapping[ServiceId, Requests] = Factory(dict)


@frozen
class Row:
    """A line of a table. Its first cell names it."""

    cells: Sequence[Cell]
    tone: Tone = Tone.OK
    button: Button | None = None
    second_button: Button | None = None
    is_past: bool = False
    """Whether its trouble is over. Then only its glyph and its stressed words have the colour."""

    @property
    def parts(self) -> tuple[tuple[Part, ...], ...]:
        """The parts of each cell."""
        return tuple(
            cell if isinstance(cell, tuple) else (cell,) if cell else () for cell in self.cells
        )

    def __str__(self) -> str:
        texts = ((str(part) for part in cell if not isinstance(part, Age)) for cell in self.parts)
        return " ".join(map("".join, texts))


@frozen
class Section:
    """A table or a preformatted text. A section with neither and without a note is left out."""

    title: str
    heads: Sequence[str] = ()
    rows: Sequence[Row] = ()
    note: str = ""
    """A sentence below the title, in which commands stand between backticks."""
    text: str = ""
    total: int = 0
    """The number of rows before `narrowed`."""
    is_aside: bool = False
    """Whether it stands in the rail, with a line for each cell."""
    is_folded: bool = False
    """Whether it shows only its title until somebody clicks on that."""

    @property
    def columns(self) -> list[int]:
        """The numbers of the columns in which some row has content."""
        return [at for at in range(len(self.heads)) if any(row.cells[at] for row in self.rows)]

    def narrowed(self, search: str) -> Section:
        """Return the section with the first `MAX_ROWS` rows that contain all words of a search."""
        words = search.casefold().split()
        rows = [row for row in self.rows if all(word in str(row).casefold() for word in words)]
        return evolve(self, rows=rows[:MAX_ROWS], total=len(self.rows))


@frozen
class ListPage:
    """A page's answer in words, and its sections."""

    says: Sequence[Sentence]
    sections: Sequence[Section]
    buttons: Sequence[Button] = ()
    links: Sequence[Link] = ()


def ago(at_ms: int) -> tuple[Part, ...]:
    """Return `5 minutes ago`; nothing for 0, which means that the time is not known."""
    return (Age(at_ms), " ago") if at_ms else ()


def joined(parts: Sequence[Part]) -> tuple[Part, ...]:
    """Return all parts with commas between them, so that the search finds each."""
    return tuple(piece for part in parts for piece in (", ", part))[1:]


def workload_link(view: View, name: str) -> Part:
    """Return the link to the job or service of this name; the name alone if it is gone."""
    if name in view.job_ids:
        return job_link(name)
    return service_link(name) if name in view.service_ids else name


def worst_first(rows: Sequence[Row]) -> list[Row]:
    """Return the rows with trouble on top, and otherwise in their order."""
    return sorted(rows, key=lambda row: list(Tone).index(row.tone))
