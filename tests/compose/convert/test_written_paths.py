"""A read-only path is created only if a service of the stack writes it."""

import pytest

from tests.support.one_host import stack_of

LONG = "{type: bind, source: /srv/db, target: /d, read_only: true, bind: {create_host_path: false}}"


@pytest.mark.parametrize(
    ("mount", "is_made"),
    [
        ("'/srv/db:/d:ro'", True),
        ("'/srv/db/dumps:/d:ro'", True),
        ("'/srv/x:/d:ro'", False),
        (LONG, False),
    ],
)
def test_a_reader_may_start_before_the_writer(mount, is_made):
    stack = stack_of(db="volumes: ['/srv/db:/data']", reader=f"volumes: [{mount}]")
    (reader,) = [service for service in stack.services if service.name == "shop_reader"]
    assert [other.create_host_path for other in reader.task.mounts] == [is_made]
