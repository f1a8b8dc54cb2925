"""A Dockerfile gets names for its present bases that no registry has."""

import io
import tarfile

import pytest
from docker import errors

from meshswarm.errors import Invalid
from meshswarm.features.builds.agent.engine_build import use_local_bases
from meshswarm.model.build import Recipe, name_on_node
from tests.support.images import tar_of

RECIPE = Recipe(names=("app",))


class Api:
    def __init__(self):
        self.tags = {}

    def inspect_image(self, name):
        if name.startswith("missing"):
            raise errors.NotFound(name)
        return {"Id": f"id of {name}"}

    def tag(self, image_id, repository, tag):
        self.tags[f"{repository}:{tag}"] = image_id


def test_only_present_tags_of_the_builds_own_platform_are_renamed():
    rest = "FROM missing\nFROM --platform=linux/s390x tool\nFROM db@sha256:12\nFROM first\n"
    files = {"Dockerfile": f"FROM base AS first\n{rest}".encode(), "other": b"x"}
    api, context = Api(), io.BytesIO(tar_of(files))
    use_local_bases(api, RECIPE, context)
    local = name_on_node("", "base:latest")
    assert {local: "id of base:latest"} == api.tags
    with tarfile.open(fileobj=io.BytesIO(context.getvalue())) as archive:
        found = {member.name: archive.extractfile(member).read() for member in archive}
    assert files | {"Dockerfile": f"FROM {local} AS first\n{rest}".encode()} == found


@pytest.mark.parametrize("data", [b"", b"no archive", tar_of({"other": b""})], ids=len)
def test_a_context_without_its_dockerfile_is_refused(data):
    with pytest.raises(Invalid, match="not an archive with Dockerfile"):
        use_local_bases(Api(), RECIPE, io.BytesIO(data))
