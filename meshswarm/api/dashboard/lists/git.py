"""Show git sources and their stacks. Texts of a repository stand only in cells, which are plain."""

from collections.abc import Iterator, Sequence

from meshswarm.api.dashboard.buttons import Button
from meshswarm.api.dashboard.lists.page import ListPage, Reading, Row, Section, ago, worst_first
from meshswarm.api.dashboard.models.overview import about_git
from meshswarm.api.dashboard.models.words import Part, Quote, Sentence, counted, stack_link
from meshswarm.model.git import GitSource, GitStack
from meshswarm.reports import git as words
from meshswarm.reports.wording import Tone
from meshswarm.store.lookups.git import is_followed


def git_page(reading: Reading) -> ListPage:
    """Return the page of all sources and their stacks."""
    view = reading.view
    has = f"The cluster has {counted(len(view.git_sources), 'git source')}."
    follow = counted(len(view.git_stacks), "stack is", "stacks are")
    says = about_git(view) or [Sentence(Tone.OK, (f"{follow} deployed from git.",), has)]
    return ListPage(says, [*git_sections(reading, sorted(view.git_stacks))])


def git_sections(reading: Reading, names: Sequence[str]) -> Iterator[Section]:
    """Yield the sources, the last commits and the drift of these stacks."""
    view = reading.view
    stacks = [view.git_stacks[name] for name in names]
    sources = [view.git_sources[name] for name in sorted({stack.source for stack in stacks})]
    yield Section(
        "Git sources",
        ("Source", "Repository", "Newest commit", "State"),
        worst_first([_source_row(reading, source) for source in sources]),
        "" if sources else "`meshswarm git add URL` deploys each new commit of a repository.",
    )
    heads = ("Stack", "Source", "State", "When", "Outcome")
    yield Section(
        "Last commits", heads, worst_first([commit_row(reading, stack) for stack in stacks])
    )
    drift = [
        Row((stack_link(stack.name), ago(drift.at_ms), words.drift_line(part, drift)))
        for stack in stacks
        for part, drift in sorted(stack.drift.items())
    ]
    yield Section("Changes by hand", ("Stack", "When", "Change"), drift)


def _source_row(reading: Reading, source: GitSource) -> Row:
    stacks = [folder.stack for folder in source.spec.folders]
    # A sync needs any one of these stacks. The other verbs need all, so they name a lacking one.
    stacks.sort(key=lambda stack: stack not in reading.access.stacks)

    def button(verb: str) -> Button:
        stack = stacks[0 if verb == "sync" else -1]
        fields = {"source": source.name}
        return Button(verb=f"git-{verb}", label=verb.title(), fields=fields, stack=stack)

    place = source.spec.url + (f" ({source.branch})" if source.branch else "")
    cells = (source.name, place, words.commit_line(source.commit))
    state = words.source_state(reading.view, source)
    if not is_followed(reading.view, source):
        return Row((*cells, state), Tone.OFF, button("resume" if source.is_paused else "pause"))
    tone = Tone.WARN if source.trouble else Tone.OK
    return Row((*cells, (state, *_quoted(source.trouble))), tone, button("sync"), button("pause"))


def _quoted(reason: str) -> tuple[Part, ...]:
    return (Quote(words.reason_lines(reason)),) if reason else ()


def commit_row(reading: Reading, stack: GitStack) -> Row:
    """Return the row with the outcome of the stack's last commit."""
    tone = Tone.MOVE if stack.outcome.is_open else Tone.OK
    if any(remark.is_trouble for remark in words.stack_remarks(reading.view, stack, 0)):
        tone = Tone.WARN
    held = words.hold_line(stack.held_by) if stack.held_by else ""
    source = reading.view.git_sources[stack.source]
    hint = " ".join(words.correction(source, stack).split()) if stack.outcome.is_bad else ""
    lines = (words.running_line(stack), held, hint, words.warning_line(stack))
    rest = "\n".join(filter(None, lines))
    said: tuple[Part, ...] = (f"{words.outcome_remark(stack).text}\n", *_quoted(stack.reason), rest)
    state = words.stack_state(stack)
    return Row((stack_link(stack.name), stack.source, state, ago(stack.since_ms), said), tone)
