"""A service that has the volumes of another one (`volumes_from`)."""

import pytest

from meshswarm.errors import Invalid
from meshswarm.model.service import Dependency, ServiceSpec
from meshswarm.model.volume import MountKind
from tests.compose.loading import loaded, service

APP = "app: {image: fpm, container_name: fpm, volumes: ['site:/site', /cache, '/srv:/srv:ro']}"


def services(*lines: str) -> dict[str, ServiceSpec]:
    text = "services:\n" + "".join(f"  {line}\n" for line in lines) + "volumes: {site: }\n"
    return {spec.name: spec for spec in loaded(text).spec.services}


def mounts(spec: ServiceSpec) -> dict[str, tuple[str | None, bool]]:
    """Return the source of each mount, and whether it is read-only, by the targets."""
    return {mount.target: (mount.source, mount.read_only) for mount in spec.task.mounts}


def test_it_has_all_volumes_of_the_other_service_and_waits_for_it() -> None:
    found = services(APP, "web: {image: nginx, volumes_from: [app]}")
    assert mounts(found["p_web"]) == {
        "/site": ("p_site", False),
        "/cache": ("p_app-cache", False),
        "/srv": ("/srv", True),
    }
    assert mounts(found["p_web"]) == mounts(found["p_app"]), "also the one without a name"
    assert (Dependency(service="p_app"),) == found["p_web"].depends_on


@pytest.mark.parametrize("share", ["app:ro", "container:fpm:ro"])
def test_it_may_only_read_them(share: str) -> None:
    backup = services(APP, f"backup: {{image: x, volumes_from: ['{share}']}}")["p_backup"]
    assert [True, True, True] == [mount.read_only for mount in backup.task.mounts]


def test_its_own_volumes_win_and_those_of_others_come_through_it() -> None:
    found = services(
        APP,
        "web: {image: nginx, volumes_from: [app], volumes: ['/own:/cache', '/log:/log']}",
        "backup: {image: x, volumes_from: [web]}",
    )
    assert ("/own", False) == mounts(found["p_web"])["/cache"]
    assert mounts(found["p_backup"]) == mounts(found["p_web"])


def test_memory_is_not_shared() -> None:
    other = "b: {image: x, tmpfs: /run, volumes: [{type: tmpfs, target: /t}]}"
    found = services(other, "a: {image: x, volumes_from: [b]}")
    assert () == found["p_a"].task.mounts
    assert [MountKind.TMPFS] == [mount.kind for mount in found["p_b"].task.mounts]


@pytest.mark.parametrize(
    ("body", "said"),
    [
        ("volumes_from: ['container:other']", "no service here has the container `other`"),
        ("volumes_from: ['a:typo']", "write SERVICE or SERVICE:ro"),
        ("volumes_from: [a]", "wait for each other: a -> a"),
        ("volumes_from: [b]", "there is no service `b`"),
        ("external_links: [other_db_1]", "Join the network of that service"),
        ("use_api_socket: true", "mount the engine's socket"),
    ],
)
def test_what_cannot_be_done_is_told_with_a_way_out(body: str, said: str) -> None:
    with pytest.raises(Invalid) as refused:
        service(body)
    assert said in "\n".join(refused.value.details)


@pytest.mark.parametrize(
    "body", ["volumes_from: []", "external_links: []", "use_api_socket: false", "expose: ['']"]
)
def test_what_asks_for_nothing_changes_nothing(body: str) -> None:
    assert service("") == service(body)


@pytest.mark.parametrize("test", ["NONE", "[NONE]", "[CMD-SHELL, NONE]"])
def test_none_disables_the_health_check_of_the_image(test: str) -> None:
    assert service("healthcheck: {disable: true}") == service(f"healthcheck: {{test: {test}}}")
