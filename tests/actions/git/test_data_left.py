"""Which commits would start a service on another volume than the one with its data."""

import pytest

from meshswarm.actions.checks.effect import data_left
from meshswarm.actions.stacks.folder_volumes import with_kept_folders
from meshswarm.model.stack import specs_of
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.volumes import name_for
from meshswarm.store.topics.volumes import HoldVolumes
from tests.actions.git.checkouts import checkout, load
from tests.support.fake_cluster import cluster_of, then

BACKUP = "./data:/all"
VOLUMES = """{
  a: {}, b: {}, one: {name: d1}, each: {name: 'd{{.Task.Slot}}'}, own: {name: '{{.Service.Name}}'}
  }"""


def compose(**mounts):
    """A file with one mount for each service. The name `job` makes a job."""
    text = f"volumes: {VOLUMES}\nservices:\n  web: {{image: web}}\n"
    for name, mount in mounts.items():
        start = "jobs:\n  job: {triggers: {manual: true}, " if name == "job" else f"  {name}: {{"
        text += f"{start}image: web, volumes: ['{mount}']}}\n"
    return {"app/compose.yml": text}


def left_by(folder, first, second, *, has_run=True, former=()):
    view = cluster_of("n1")
    old, new = (
        load(checkout(folder / n, compose(**given))) for n, given in (("1", first), ("2", second))
    )
    view = then(view, PutStack(spec=with_kept_folders(view, old)))
    for spec in specs_of(with_kept_folders(view, old)) if has_run else ():
        if names := tuple(name_for(mount.source, spec.name, "1") for mount in spec.task.mounts):
            where = {"node_id": view.find_node("n1").id, "placed_at": 1}
            view = then(view, HoldVolumes(service=spec.name, slot="1", names=names, **where))
            view = then(view, HoldVolumes(service="former", slot="1", names=former, **where))
    return data_left(view, with_kept_folders(view, new))


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"db": "a:/d"}, {"db": "b:/d"}),
        ({"db": "./data:/d"}, {"db": "../data:/d"}),
        ({"db": "a:/d/data"}, {"db": "b:/d"}),
        ({"db": "a:/d"}, {"pg": "b:/d"}),
        ({"db": "own:/d"}, {"pg": "own:/d"}),
        ({"job": "a:/d"}, {"job": "b:/d"}),
        ({"db": "/srv/a:/d"}, {"pg": "/srv/b:/d"}),
        ({"db": "a:/d", "backup": "a:/all"}, {"db": "b:/d", "backup": "a:/all"}),
        ({"db": "./data/db:/d", "backup": BACKUP}, {"db": "./data/pg:/d", "backup": BACKUP}),
    ],
)
def test_a_new_place_for_used_data_is_found(tmp_path, first, second):
    (said,) = left_by(tmp_path / "used", first, second)
    assert "the data in " in said
    assert left_by(tmp_path / "unused", first, second, has_run=False) == []


@pytest.mark.parametrize("service", ["db", "pg"])
def test_going_back_to_older_data_leaves_the_newer_data(tmp_path, service):
    found = left_by(tmp_path, {"db": "b:/d"}, {service: "a:/d"}, former=("app_a",))
    assert found == ["the stack leaves the data in app_b behind, and uses app_a"]


@pytest.mark.parametrize(
    ("first", "second"),
    [
        ({"db": "one:/d"}, {"db": "each:/d"}),
        ({"db": "a:/d"}, {"pg": "a:/other"}),
        ({"db": "a:/d"}, {"db": "a:/d", "cache": "b:/d"}),
        ({"db": "a:/d", "cache": "b:/d"}, {"db": "a:/d"}),
        ({"db": "./data/db:/d"}, {"db": "./data/db:/d", "backup": BACKUP}),
        ({"db": "./data/db:/d", "backup": BACKUP}, {"db": "./data/db:/d"}),
        ({"db": "./data:/d"}, {"db": "./data:/d", "www": "./data/public:/www:ro"}),
    ],
)
def test_services_come_and_go_around_data_that_stays(tmp_path, first, second):
    assert left_by(tmp_path, first, second) == []
