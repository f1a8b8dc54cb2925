"""The keys about counting on one host become labels of the service."""

import pytest

from meshswarm.errors import Invalid
from tests.compose.loading import in_service, loaded, service


def test_shared_paths_and_together_are_labels():
    spec = service(
        "volumes: ['/mnt/a/x:/x', '/mnt/b:/y']\n"
        "x-meshswarm: {volumes: {shared_paths: [/mnt/a, /mnt/b]}, placement: {together: false}}"
    )
    assert spec.labels == {"meshswarm.shared-paths": "/mnt/a,/mnt/b", "meshswarm.together": "false"}


@pytest.mark.parametrize("path", ["./data", "'/a,b'"])
def test_a_shared_path_is_absolute_and_has_no_comma(path):
    with pytest.raises(Invalid) as refused:
        loaded(in_service(f"x-meshswarm: {{volumes: {{shared_paths: [{path}]}}}}"))
    assert "must be an absolute path of the hosts" in refused.value.details[0]


def test_a_shared_path_that_is_not_mounted_is_named():
    text = in_service(
        "volumes: ['/mnt/nfs:/x']\nx-meshswarm: {volumes: {shared_paths: [/mnt/nsf]}}"
    )
    (warning,) = loaded(text).warnings
    assert "the service mounts nothing of /mnt/nsf" in str(warning)
