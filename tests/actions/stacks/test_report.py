"""The report of a deploy."""

from meshswarm.actions.events import Accepted
from meshswarm.actions.stacks.report import DeployRecorder


def test_the_two_deploys_of_a_move_report_each_service_once():
    told = []
    record = DeployRecorder(None, told.append)
    events = [Accepted((("blog_db", effect),)) for effect in ("created", "updated")]
    for event in events:
        record(event)
    assert ((("blog_db", "created"),), events) == (record.report().effects, told)
