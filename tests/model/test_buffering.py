"""Programs that confirm writes from memory are recognised by their images and settings."""

import pytest

from meshswarm.model.databases import buffering_of, database_of
from meshswarm.model.service import TaskSpec


@pytest.mark.parametrize(
    ("image", "command", "environment", "config", "is_risky"),
    [
        ("redis:8", "", {}, "", True),
        ("registry.example:5000/valkey/valkey:8@sha256:00", "--save 60 1", {}, "", True),
        ("redis", "redis-server --appendonly yes", {}, "", False),
        ("redis", 'sh -c redis-server --appendonly "yes"', {}, "", False),
        ("redis", "redis-server /r.conf", {}, "appendonly yes", False),
        ("redis", "redis-server /r.conf", {}, "# appendonly yes", True),
        ("redis", "redis-server /r.conf --appendonly no", {}, "appendonly yes", True),
        ("redis/redis-stack", "", {"REDIS_ARGS": "--appendonly yes"}, "", False),
        ("bitnami/redis", "", {}, "", False),
        ("bitnami/redis", "", {"REDIS_AOF_ENABLED": "no"}, "", True),
        ("oliver006/redis_exporter", "", {}, "", False),
        ("mariadb:11", "", {}, "", False),
        ("mariadb:11", "--innodb-flush-log-at-trx-commit=0", {}, "", True),
        ("mysql", "", {}, "innodb_flush_log_at_trx_commit = 2", False),
        ("postgres", "-c synchronous_commit=off", {}, "", True),
        ("eclipse-mosquitto", "", {}, "persistence true\nautosave_interval 1", False),
        ("eclipse-mosquitto", "", {}, "persistence_location /data\nautosave_interval 1", True),
        ("eclipse-mosquitto", "", {}, "persistence true", True),
    ],
)
def test_settings(image, command, environment, config, is_risky):
    task = TaskSpec(image=image, command=tuple(command.split()), environment=environment)
    assert is_risky == (buffering_of(task, [config]) is not None)


@pytest.mark.parametrize(
    ("image", "command", "advice"),
    [
        ("redis", "", "--appendonly yes --appendfsync always"),
        ("redis", "--appendonly yes --no-appendfsync-on-rewrite no", "add `--appendfsync always`"),
        ("redis", "--appendonly yes --appendfsync always", None),
        ("bitnami/redis", "", "EXTRA_FLAGS"),
        ("postgres", "-c fsync=off", "fsync=on"),
        ("postgres", "-c synchronous_commit=off", "synchronous_commit=on"),
        ("postgres", "-c wal_sync_method=fsync", None),
        ("mariadb", "--innodb-flush-log-at-trx-commit=2", "trx_commit=1"),
        ("mariadb", "", None),
        ("eclipse-mosquitto", "", "persistence true"),
    ],
)
def test_a_mirror_needs_each_write_to_be_synced(image, command, advice):
    rule = buffering_of(TaskSpec(image=image, command=tuple(command.split())), needs_sync=True)
    assert advice in rule.help if advice else rule is None


def test_redis_is_not_a_database_whose_files_need_one_moment():
    assert "" == database_of(TaskSpec(image="redis"))


@pytest.mark.parametrize(
    "image", ["mongodb/mongodb-community-server:8.0-ubi9", "percona/percona-server-mongodb"]
)
def test_mongodb_is_known_by_the_names_of_its_other_images(image):
    assert "MongoDB" == database_of(TaskSpec(image=image))
