"""Play the story of a seed before the judges, and shorten a story to which one of them objects."""

import hashlib
from collections import Counter
from collections.abc import Iterable, Iterator
from enum import Enum
from typing import Any

from attrs import evolve, fields

from meshswarm.forecast.clock import Violation, describe
from meshswarm.forecast.trace import Listener
from meshswarm.reports.problems.problem import Problem, problem_row
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volume_transfers import unfinished
from tools.sim.checkers.problems import judged_problems, malformed, unfolded
from tools.sim.placement import judges, survival, verdicts
from tools.sim.placement.agents import Agents
from tools.sim.placement.cluster import BEGIN_MS, Cluster
from tools.sim.placement.stays import Stays
from tools.sim.placement.story import App, Host, Step, Story, Verb, draw
from tools.sim.placement.trial import QUIET_MS, advance
from tools.sim.placement.user import User
from tools.sim.run import Result

MAX_CHANGES = 100
"""How often the cluster may change between a step and its rest."""


class Rule(Enum):
    """What a judge can object to."""

    STAYS = "left down"
    TAKES_OVER = "no takeover"
    WHY = "wrong explanation"
    PLACES = "needless wait"
    CAPACITY = "overcommitted"
    SPLITS = "split volume"
    RESTS = "no rest"
    SERVES = "hidden outage"
    PROTECTS = "hidden risk"
    ALARMS = "false alarm"
    REMEDY = "bad remedy"
    FORM = "malformed problem"
    FOLDS = "not folded"
    VERDICT = "wrong verdict"


class Play:
    """One run of a story. It goes on after an objection, unless the cluster cannot."""

    def __init__(self, story: Story, listener: Listener | None = None) -> None:
        self.lines: list[str] = []
        """The steps that were taken, and each new state of the cluster."""
        self.counts: Counter[str] = Counter()
        self.objections: dict[Rule, str] = {}
        """The first objection under each rule, in the order of time."""
        self.cluster = Cluster(story.hosts)
        self._story, self._listener = story, listener
        self._agents = Agents(self.cluster, story.copy_s)
        self._user = User(self.cluster, self._agents)
        self._stays = Stays(self.cluster, self._user.apps)
        self._state, self._changed_ms, self._changes = "", BEGIN_MS, 0
        self._is_at_rest = False
        self._problems: list[Problem] = []
        self._listed_at = -1
        """The index of the view whose problems were judged last."""
        self._only_lost = ""
        """The host that was lost while all was well, until the next step."""

    def until(self, rule: Rule | None = None) -> Play:
        """Play to the end, or until a judge objects under this rule."""
        story = self._story
        self._say(f"nodes {', '.join(map(str, story.hosts))}; a copy takes {story.copy_s} s")
        try:
            self._control()
            for step in story.steps:
                if rule not in self.objections:
                    self._take(step)
        except (Violation, AssertionError) as broken:
            self._object(Rule.RESTS, [describe(broken)])
        return self

    def _take(self, step: Step) -> None:
        cluster, apps = self.cluster, self._user.apps
        is_test = step.verb is Verb.LOSE and self._is_at_rest and step.then_s is None
        promises = list(judges.promises(cluster)) if is_test else []
        was_well = self._is_at_rest and not any(problem.is_trouble for problem in self._problems)
        was_well &= not cluster.off_since
        if said := self._user.take(step):
            self._only_lost = min(cluster.off_since, default="") if was_well else ""
            self._say(said)
            self.counts["refusals" if "(refused" in said else step.verb.value] += 1
            self._is_at_rest, self._changed_ms, self._changes = False, cluster.now_ms, 0
        elif self._is_at_rest:
            return
        self._watch()
        self._control()
        if step.then_s is not None:
            self._pass_time(cluster.now_ms + 1_000 * step.then_s)
        else:
            self._pass_time(None)
            self._is_at_rest = True
            self._say(f"    at rest: {self._state}")
            self._object(Rule.STAYS, self._stays.objections())
            self._object(Rule.PLACES, judges.needlessly_waiting(cluster, apps))
            self._try_the_list()
        self._object(Rule.WHY, judges.misexplained(cluster, is_at_rest=self._is_at_rest))
        for promise in (promise for promise in promises if promise.primary in cluster.off_since):
            self.counts["promised takeovers"] += 1
            self._object(Rule.TAKES_OVER, judges.broken(cluster, apps, promise))

    def _pass_time(self, until_ms: int | None) -> None:
        """Let the agents and the leader work until that time, or until the cluster is at rest."""
        cluster = self.cluster
        while cluster.now_ms < (end_ms := until_ms or self._changed_ms + QUIET_MS):
            if advance(cluster, self._agents, self._changed_ms, end_ms):
                self._watch()
            self._control()

    def _control(self) -> None:
        for _ in self.cluster.passes():
            self._watch()
        if self._listed_at != self.cluster.view.index:
            self._read_the_list()

    @property
    def _is_well(self) -> bool:
        """Whether no error or warning is listed. An earlier loss excuses no present fault."""
        return not any(problem.is_trouble and not problem.is_loss for problem in self._problems)

    def _read_the_list(self) -> None:
        cluster = self.cluster
        self._problems, self._listed_at = (
            judged_problems(cluster.view, cluster.now_ms),
            cluster.view.index,
        )
        rows = [problem_row(problem) for problem in self._problems]
        self._object(Rule.FORM, malformed(rows))
        if self._only_lost and verdicts.is_knowable(cluster):
            self._object(Rule.FOLDS, unfolded(rows, self._only_lost))
        if self._is_well and verdicts.is_knowable(cluster):
            down = verdicts.unserved(cluster, self._user.apps)
            self._object(Rule.SERVES, (f"all is well, but {name} does not run" for name in down))

    def _try_the_list(self) -> None:
        """Judge the problems of a cluster at rest, also by trials."""
        cluster, apps, copy_s = self.cluster, self._user.apps, self._story.copy_s
        self._read_the_list()
        self._object(Rule.ALARMS, verdicts.false_alarms(cluster, apps, self._problems))
        self._object(Rule.REMEDY, verdicts.bad_remedies(cluster, self._problems, copy_s))
        self._object(Rule.VERDICT, survival.misjudged(cluster, apps, copy_s, self.counts))
        if self._is_well:
            self.counts["rests with all well"] += 1
            self._object(Rule.PROTECTS, verdicts.unprotected(cluster, apps, copy_s))

    def _watch(self) -> None:
        self._stays.watch()
        self._object(Rule.CAPACITY, judges.overcommitted(self.cluster))
        self._object(Rule.SPLITS, judges.split(self.cluster))
        if (state := _state_of(self.cluster)) != self._state:
            self._state, self._changed_ms = state, self.cluster.now_ms
            self._changes += 1
            if self._listener is not None:
                self._listener(self._timed(f"    {state}"))
            if self._changes > MAX_CHANGES:
                raise Violation(f"the cluster has changed {MAX_CHANGES} times since the last step")

    def _object(self, rule: Rule, sentences: Iterable[str]) -> None:
        if rule not in self.objections and (sentence := next(iter(sentences), "")):
            self.objections[rule] = f"{rule.value}: {sentence}"
            self._say(f"    {self.objections[rule]}")

    def _say(self, text: str) -> None:
        self.lines.append(self._timed(text))
        if self._listener is not None:
            self._listener(self.lines[-1])

    def _timed(self, text: str) -> str:
        return f"{(self.cluster.now_ms - BEGIN_MS) // 1_000:6} s  {text}"


def _state_of(cluster: Cluster) -> str:
    """Return in one line what runs where, where the volume groups are, and which transfers are
    under way."""
    running, parts = cluster.running(), []
    for node_id in cluster.hosts:
        names = " ".join(task.service_name for task in running if task.node_id == node_id)
        parts.append(f"{node_id} [{'off' if node_id in cluster.off_since else names}]")
    for row in sorted_groups(cluster.view):
        copies = "".join(f", {x.node_id} {row.state_in_words(x)}" for x in row.standbys)
        takeover = f", {row.takeover.kind.value} takeover" if row.takeover else ""
        parts.append(f"{'+'.join(row.names)} on {row.primary}{copies}{takeover}")
    parts += (f"{x.kind.value} of {x.names[0]} {x.phase.value}" for x in unfinished(cluster.view))
    return "; ".join(parts)


def run(seed: int, *, shrinks: bool = True, listener: Listener | None = None) -> Result:
    """Run a seed. If it `shrinks`, a violation comes with the shortest story that was found."""
    story = draw(seed)
    play = Play(story, listener).until()
    violation = "\n  ".join(play.objections.values()) or None
    if violation and shrinks:
        rule = next(iter(play.objections))
        short = Play(shrunk(story, rule)).until(rule)
        violation = "\n".join(
            (violation, "  The first of these, in a shorter story:", *short.lines)
        )
    digest = hashlib.blake2b("\n".join(play.lines).encode(), digest_size=16).hexdigest()
    return Result(
        seed=seed,
        world="placement",
        violation=violation,
        digest=digest,
        simulated_ms=play.cluster.now_ms - BEGIN_MS,
        whole_after_ms=0,
        counts=dict(play.counts),
    )


def shrunk(story: Story, rule: Rule) -> Story:
    """Return a story that breaks the rule too, and from which nothing more can be left out."""
    before = None
    while story != before:
        before = story
        for name in {step.app.name: None for step in reversed(story.steps)}:
            steps = tuple(step for step in story.steps if step.app.name != name)
            story = _if_broken(evolve(story, steps=steps), rule) or story
        for at in reversed(range(len(story.steps))):
            steps = story.steps[:at] + story.steps[at + 1 :]
            story = _if_broken(evolve(story, steps=steps), rule) or story
    while simpler := next(filter(None, (_if_broken(x, rule) for x in _simpler(story))), None):
        story = simpler
    return story


def _if_broken(story: Story, rule: Rule) -> Story | None:
    return story if rule in Play(story).until(rule).objections else None


def _simpler(story: Story) -> Iterator[Story]:
    """Yield the story without its last node, and without each feature of a node or a service."""
    if len(story.hosts) > 1:
        yield evolve(story, hosts=story.hosts[:-1])
    if (plain := tuple(Host(name=host.name) for host in story.hosts)) != story.hosts:
        yield evolve(story, hosts=plain)
    for name in {step.app.name: None for step in story.steps}:
        for field in fields(App)[1:]:
            default: dict[str, Any] = {field.name: field.default}
            steps = tuple(
                evolve(step, app=evolve(step.app, **default)) if step.app.name == name else step
                for step in story.steps
            )
            if steps != story.steps:
                yield evolve(story, steps=steps)
