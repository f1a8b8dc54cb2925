"""`x-meshswarm.backup`: dumps with their imports, and data that is left out."""

import pytest

from meshswarm.errors import Invalid
from meshswarm.model.backup import DRILL, EXCLUDE
from tests.compose.loading import loaded


def stack(dump="before: dump, restore: load", mounts="", own=""):
    text = f"""
services:
  db:
    image: db
    volumes: ["data:/data", "dumps:/dumps", "/etc/db:/etc/db:ro", {mounts}]
    x-meshswarm: {{backup: {{{own}}}}}
volumes:
  data: {{name: rows}}
  dumps: {{x-meshswarm: {{backup: {{{dump}}}}}}}
"""
    return loaded(text).spec


def test_an_import_rebuilds_the_one_other_volume_by_default():
    dump = stack().jobs[0].service.backup
    assert (dump.restore, dump.rebuilds) == (("sh", "-c", "load"), ("rows",))


@pytest.mark.parametrize(
    ("given", "meant"), [("data", "rows"), ("/srv/a", "/srv/a"), ("/a", "/srv/a")]
)
def test_data_is_named_by_its_volume_or_by_either_path(given, meant):
    dump = f"before: dump, restore: load, rebuilds: [{given}]"
    spec = stack(dump, "'/srv/a/:/a'", f"exclude: [{given}], drill: false")
    assert spec.jobs[0].service.backup.rebuilds == (meant,)
    assert {EXCLUDE: meant, DRILL: "false"}.items() <= spec.services[0].labels.items()


@pytest.mark.parametrize(
    ("parts", "fault"),
    [
        (
            {"mounts": "'/srv/a:/a'"},
            "needs `rebuilds`, to say which of these it fills: /srv/a, rows",
        ),
        ({"dump": "restore: load"}, "imports the dump of `before`"),
        ({"dump": "before: dump, rebuilds: [data]"}, "there is no `restore`"),
        ({"dump": "before: a, restore: b, rebuilds: [dumps]"}, "the volume that has the dump"),
        ({"own": "exclude: [dta]"}, "`dta` is not a named volume"),
    ],
)
def test_unclear_settings_are_refused(parts, fault):
    with pytest.raises(Invalid, match=fault):
        stack(**parts)


@pytest.mark.parametrize(
    ("given", "meant"),
    [
        ("data/tmp/", "rows/tmp"),
        ("/a/b", "/srv/a/b"),
        ("/srv/a/b", "/srv/a/b"),
        ("/bare", ":/bare"),
    ],
)
def test_a_folder_or_an_unnamed_volume_is_excluded(given, meant):
    spec = stack("before: dump", "'/srv/a:/a', /bare", f"exclude: [{given}]")
    assert meant == spec.services[0].labels[EXCLUDE]
