"""Names of images, who may move them, and when rows go."""

import pytest

from meshswarm.errors import Denied
from meshswarm.model.access import Access, AccessRole
from meshswarm.store.command_access import check_command
from meshswarm.store.commands import PutService
from meshswarm.store.handlers import images
from meshswarm.store.lookups.images import image_named
from meshswarm.store.topics.images import NameImage, PutImage, RemoveImage
from meshswarm.store.view import View
from tests.support.builders import commit, service_spec
from tests.support.images import manifest_of

ONE, TWO = manifest_of(b"1"), manifest_of(b"2")


def pushed(view, manifest, name, stack="", after_ms=1):
    view = commit(view, PutImage(manifest=manifest, nodes=()), at_ms=view.clock_ms + after_ms).view
    return commit(view, NameImage(digest=manifest.digest, name=name, stack=stack)).view


def deployed(view, manifest):
    spec = service_spec("web", image="app:1", image_digest=manifest.digest)
    return commit(view, PutService(spec=spec)).view


def test_a_name_of_one_stack_means_nothing_to_others():
    view = pushed(pushed(View(), ONE, "docker.io/library/app"), TWO, "app:latest", "shop")
    found = [image_named(view, "app", stack).manifest for stack in ("shop", "bank", None)]
    assert found == [TWO, ONE, ONE]


@pytest.mark.parametrize("stack", ["", "bank"])
def test_a_limited_client_changes_only_the_names_of_its_stack(stack):
    access = Access(role=AccessRole.DEPLOY, stacks=("shop",))
    check_command(NameImage(digest=ONE.digest, name="app", stack="shop"), "ci", access, View())
    naming = NameImage(digest=ONE.digest, name="shop_app", stack=stack)
    for command in (naming, RemoveImage(name="app", stack=stack)):
        with pytest.raises(Denied):
            check_command(command, "ci", access, View())


@pytest.mark.parametrize("name", ["app:1", "app:build{}"])
def test_old_rows_go_unless_they_are_deployed(name):
    view = pushed(deployed(pushed(View(), ONE, "app:1"), ONE), TWO, "other:1")
    for number in range(40):
        view = pushed(view, manifest_of(b"x%d" % number), name.format(number))
    assert {ONE.digest, TWO.digest} < set(view.images)
    assert len(view.images) <= images.KEPT_UNUSED + 4


def test_an_abandoned_push_is_forgotten():
    view = commit(View(), PutImage(manifest=ONE, nodes=())).view
    assert ONE.digest in pushed(view, TWO, "app").images
    assert ONE.digest not in pushed(view, TWO, "app", after_ms=images.GRACE_MS + 1).images


def test_a_removed_image_stays_for_a_rollback():
    view = deployed(deployed(pushed(View(), ONE, "app:1"), ONE), TWO)
    view = commit(view, RemoveImage(name="app:1")).view
    assert image_named(view, "app:1", None) is None
    assert ONE.digest in view.images


def test_only_the_newest_builds_of_removed_services_stay(monkeypatch):
    monkeypatch.setattr(images, "KEPT_OF_REMOVED", 2)
    view = pushed(View(), TWO, "base")  # no deploy has built it
    builds = [ONE, *(manifest_of(b"x%d" % number) for number in range(4))]
    for number, manifest in enumerate(builds):
        view = commit(view, PutImage(manifest=manifest, nodes=()), at_ms=number).view
        naming = NameImage(
            digest=manifest.digest, name="app", stack=f"pr{number}", sources=manifest.digest
        )
        view = commit(view, naming).view
    view, later_ms = deployed(view, ONE), 2 * images.GRACE_MS

    def gone(at_ms, **fields):
        after = commit(view, PutImage(manifest=manifest_of(), nodes=(), **fields), at_ms=at_ms).view
        return set(view.images) - set(after.images)

    assert {builds[1].digest, builds[2].digest} == gone(later_ms, limits_builds=True)
    assert set() == gone(later_ms) == gone(images.GRACE_MS, limits_builds=True)
