"""Build the sentences with which pages begin."""

from collections.abc import Iterable, Sequence
from urllib.parse import quote

from attrs import frozen

from meshswarm.formats.wording import utc_time
from meshswarm.model.job import Job
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.wording import Tone

MAX_NAMED = 3
"""How many names a sentence lists. It counts the others."""


@frozen
class Link:
    """A name that leads to its page."""

    text: str
    address: str

    def __str__(self) -> str:
        return self.text


@frozen
class Stress:
    """Words in the sentence's colour."""

    text: str

    def __str__(self) -> str:
        return self.text


@frozen
class Age:
    """The time since an instant. The browser counts it, so pages do not change as time passes."""

    at_ms: int

    def __str__(self) -> str:
        return "AGE"


@frozen
class Quote:
    """Lines from outside, such as the output of a build, in a block of their own."""

    lines: Sequence[str]

    def __str__(self) -> str:
        return "\n".join(self.lines)


Part = str | Link | Stress | Age | Quote


@frozen
class Sentence:
    """A sentence with its important part in `lead`, and its reassuring part in `rest`."""

    tone: Tone
    lead: tuple[Part, ...]
    rest: str = ""
    details: tuple[str, ...] = ()
    """Further sentences. They are folded away unless `is_open`."""
    is_open: bool = False
    is_effect: bool = False
    """Whether the sentence stands below its cause."""
    problem: Problem | None = None

    def __str__(self) -> str:
        return f"{''.join(map(str, self.lead))} {self.rest}".strip()


def service_link(name: str) -> Link:
    """Return the link to a service's page."""
    return Link(name, f"/ui/services/{quote(name, safe='')}")


def host_link(name: str) -> Link:
    """Return the link to a host's page."""
    return Link(name, f"/ui/hosts/{quote(name, safe='')}")


def stack_link(name: str) -> Link:
    """Return the link to a stack's page."""
    return Link(name, f"/ui/stacks/{quote(name, safe='')}")


def job_link(name: str) -> Link:
    """Return the link to a job's page."""
    return Link(name, f"/ui/jobs/{quote(name, safe='')}")


def next_run(job: Job) -> str:
    """Return when the job runs next. It names the time, since a calm page is not drawn again."""
    schedule = job.spec.schedule
    if schedule is None:
        return "It has no schedule."
    if job.is_paused:
        return "Its schedule is paused."
    if job.next_fire_ms is None:
        return "The time of its next run is not known."
    return f"Its next run is at {utc_time(job.next_fire_ms)}."


def counted(number: int, one: str, many: str = "") -> str:
    """Return `1 task` or `1,200 tasks`. `many` replaces the regular plural."""
    return f"{number:,} {one if number == 1 else many or one + 's'}"


def listed(names: Sequence[Part]) -> tuple[Part, ...]:
    """Return `a, b and c`, or `a, b, c and 4 more`."""
    shown = list(names[:MAX_NAMED])
    if len(names) > MAX_NAMED:
        shown.append(f"{len(names) - MAX_NAMED:,} more")
    parts: list[Part] = shown[:1]
    for number, name in enumerate(shown[1:], start=2):
        parts += [" and " if number == len(shown) else ", ", name]
    return tuple(parts)


def in_words(names: Iterable[str]) -> str:
    """Return the names as `listed` does, in plain text."""
    return "".join(map(str, listed(list(names))))


def as_sentence(text: str, names: Iterable[str] = ()) -> str:
    """Return the text with a capital and a full stop. One of `names` keeps its spelling."""
    is_name = text.partition(" ")[0] in names
    return (text if is_name else text[:1].upper() + text[1:]).removesuffix(".") + "."
