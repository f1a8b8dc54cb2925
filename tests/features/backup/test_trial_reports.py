"""The copy that `backup open` or a drill starts is not reported as a service in trouble."""

import pytest
from attrs import evolve

from meshswarm.api.dashboard.models.survey import surveyed
from meshswarm.cli.cluster.summary import summary
from meshswarm.features.alerts.decide.firing import troubles
from meshswarm.model.backup import TRIAL
from meshswarm.model.service import RestartCondition, RestartPolicy
from meshswarm.model.task import TaskState
from meshswarm.reports.explain.ways_out import outages
from meshswarm.store.view import View
from tests.support.builders import NOW_MS, node, service, task, view
from tests.support.doctor_checks import check_services

N1, DB = node("n1"), service("db")

STATES = pytest.mark.parametrize("state", [TaskState.PENDING, TaskState.STARTING, TaskState.FAILED])


def with_trial(state: TaskState) -> View:
    """Return a healthy database, and a copy of it whose task has this state."""
    trial = service("db-trial-r1", restart=RestartPolicy(condition=RestartCondition.NONE))
    trial = evolve(trial, spec=evolve(trial.spec, labels={TRIAL: "r1"}))
    copy = task(trial, 1, None if state is TaskState.PENDING else N1, state)
    return view([N1], [DB, trial], [task(DB, 1, N1), copy])


@STATES
def test_status_says_that_all_is_well_and_does_not_count_the_copy(state: TaskState) -> None:
    assert summary(with_trial(state), [], NOW_MS) == ["all is well", "1 of 1 node ready, 1 service"]


@STATES
def test_doctor_and_alerts_do_not_name_the_copy(state: TaskState) -> None:
    assert list(check_services(with_trial(state), ())) == []
    assert list(outages(with_trial(state))) == []
    assert list(troubles(with_trial(state), NOW_MS)) == []


@STATES
def test_the_overview_does_not_list_the_copy(state: TaskState) -> None:
    survey = surveyed(with_trial(state), NOW_MS)
    assert [service_state.name for service_state in survey.listed] == ["db"]
    assert len(survey.states) == 2, "the copy keeps its own page"
