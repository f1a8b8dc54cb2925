"""Mounts that mean something else than they seem to give a warning."""

import pytest

from tests.compose.loading import in_service, loaded


def test_the_last_mount_at_a_target_wins_with_a_warning() -> None:
    found = loaded(in_service("volumes:\n- /a:/b\n- /c:/b/"))
    assert ["/c"] == [mount.source for mount in found.spec.services[0].task.mounts]
    assert (
        "compose.yml:6: services.a.volumes[1]: replaces the mount at /b in line 5; remove one",
    ) == found.warnings


def test_a_volume_that_binds_a_relative_path_needs_the_folder_on_the_nodes() -> None:
    found = loaded(
        "include: [sub/a.yml]\nservices: {a: {image: x, volumes: ['v:/1', 'v:/2']}}",
        files={"sub/a.yml": "volumes: {v: {driver: local, driver_opts: {o: bind, device: ./d}}}"},
    )
    mount = found.spec.services[0].task.mounts[0]
    assert {"o": "bind", "device": "/project/sub/d"} == mount.driver_options
    [warning] = found.warnings
    assert warning.startswith(
        "sub/a.yml:1: volumes.v.driver_opts.device: each node that runs the service must have "
        "/project/sub/d: the folder is not sent"
    )


@pytest.mark.parametrize(
    ("volume", "kept"),
    [
        ("driver_opts: {type: '', o: '', device: ''}", ()),
        ("driver: local, driver_opts: {type: '', o: '', device: ''}", ()),
        ("driver_opts: {type: tmpfs, o: '', device: tmpfs}", ("type", "o", "device")),
        ("driver: other, driver_opts: {type: ''}", ("type",)),
    ],
)
def test_a_local_volume_whose_options_are_all_empty_is_a_plain_one(volume, kept):
    found = loaded(
        f"services: {{a: {{image: x, volumes: ['v:/1']}}}}\nvolumes: {{v: {{{volume}}}}}"
    )
    assert {*kept} == found.spec.services[0].task.mounts[0].driver_options.keys()


@pytest.mark.parametrize(
    ("written", "meant", "warning"),
    [
        ("/a:/b:readonly", "/a:/b", "`readonly` has no effect, and the mount is writable"),
        ("'/a:/b:ro,U'", "/a:/b:ro", "`U` has no effect: the options are ro, rw"),
        ("/a:/b:nocopy", "/a:/b", "`nocopy` has no effect"),
        ("v:/b:rslave", "v:/b", "`rslave` has no effect"),
        ("{type: volume, source: v, target: /b, tmpfs: {size: 1}}", "v:/b", "tmpfs: has no effect"),
    ],
)
def test_an_option_that_compose_ignores_is_left_out_with_a_warning(written, meant, warning):
    found, plain = (
        loaded(in_service(f"volumes: [{mount}]") + "volumes: {v: }") for mount in (written, meant)
    )
    assert plain.spec == found.spec
    assert [True] == [warning in line for line in found.warnings]
