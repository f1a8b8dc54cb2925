"""What a build is made of before an engine sees it: context, base images, order and options."""

import hashlib
import io
import json
import os
import tarfile
from pathlib import Path

import pytest

from meshswarm.actions.builds import builders
from meshswarm.actions.builds.context import Ignored, dockerfile_of, pack
from meshswarm.actions.builds.order import in_order, platform_for
from meshswarm.actions.stacks.project import load_stack
from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.load import Loaded
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.features.builds.agent.client_engine import context_variables
from meshswarm.features.builds.agent.dockerfile import images_in, renamed
from meshswarm.features.builds.agent.engine_build import logins_for
from tests.support.build_projects import write


def loaded(folder: Path, services: str, below: str = "") -> Loaded:
    write(folder, {"compose.yml": f"services: {{{services}}}\n{below}"})
    return load_stack(folder, "s")


def ordered(folder: Path, **bodies: str) -> list[Build]:
    builds = loaded(folder, ", ".join(f"{key}: {{{body}}}" for key, body in bodies.items())).builds
    return in_order(builds, builds, dockerfile_of)


def based_on(image: str, more: str = "") -> str:
    return f"build: {{dockerfile_inline: 'FROM {image}', {more}}}"


@pytest.mark.parametrize(
    ("patterns", "ignored", "kept"),
    [
        ("*.md\n!README.md", "a.md readme.md", "README.md sub/a.md a.MD"),
        ("**/cache", "cache a/b/cache/c", "a/caches"),
        ("/a/\r\n#b\n ./c ", "a a/x c", "#b x/a"),
        ("*\n!**/*.go", "a a/b.c", "a.go a/b/c.go"),
        ("a?[^0-4]\n\\*", "ab5 *", "ab4 a/5 x"),
    ],
)
def test_patterns_match_as_in_docker(patterns, ignored, kept):
    paths = f"{ignored} {kept}".split()
    assert [path for path in paths if path in Ignored(patterns)] == ignored.split()


def test_a_wrong_pattern_is_refused_with_its_line():
    with pytest.raises(Invalid, match=r"dockerignore:2: `a\[`"):
        Ignored("x\na[")


def test_the_dockerfiles_own_ignore_file_decides_and_links_stay_links(tmp_path):
    files = {"Live": "FROM x", "Live.dockerignore": "*\n!*/keep\n!link", "c/.dockerignore": "a"}
    write(tmp_path, files | {"c/a/keep": "", "c/a/key": "", "c/b/key": ""})
    (tmp_path / "c/link").symlink_to(tmp_path)
    [build] = ordered(tmp_path, a="build: {context: c, dockerfile: ../Live}")
    name = pack(build, "FROM x", data := io.BytesIO())
    with tarfile.open(fileobj=io.BytesIO(data.getvalue())) as archive:
        assert archive.getnames() == [".", "a", "a/keep", "link", name]
    with pytest.raises(Invalid, match="the context has more than"):
        pack(build, "FROM x", io.BytesIO(), 1_000)


STAGES = """# syntax=front:1
ARG V=1 HOST
FROM --platform=$BUILDPLATFORM node AS node
RUN <<END
from os import path
END
FROM unused-$TARGETARCH AS other
FROM node AS tools
RUN --mount=type=bind,from=data,target=/d tool --from=nothing
from \\
  # a comment
  ${HOST:-hub}/base:$V
COPY --from=tools /a /a
"""


def test_only_the_images_of_needed_stages_count():
    assert images_in(STAGES, {"V": "2"}) == ("front:1", "hub/base:2", "data", "node")
    assert images_in(STAGES, {}, "other") == ("front:1",)


def test_images_are_renamed_and_stages_are_not():
    names = {"node:latest": "n", "hub/base:1": "b", "data:latest": "d", "tools:latest": "t"}
    expected = STAGES.replace("node AS node", "n AS node").replace("=data", "=d")
    assert renamed(STAGES, {}, names) == expected.replace("${HOST:-hub}/base:$V", "b")


def test_bases_come_first_and_equal_builds_become_one(tmp_path):
    first = based_on("z", "additional_contexts: {z: 'service:c'}")
    builds = ordered(tmp_path, a=first, b=based_on("s-d"), c=based_on("s-d"), d=based_on("x"))
    assert [(build.recipe.names, build.recipe.bases) for build in builds] == [
        (("s-d",), ("x",)),
        (("s-b", "s-c"), ()),
        (("s-a",), ()),
    ]
    assert builds[-1].contexts == {"z": "docker-image://s-c"}


@pytest.mark.parametrize(
    ("other", "words"),
    [
        (based_on("s-a"), "a -> b -> a"),
        (based_on("x", "tags: ['s-a:latest']"), "a and b build different images"),
        (based_on("x", "additional_contexts: ['x=service:no']"), "names no service"),
    ],
)
def test_builds_that_contradict_each_other_are_refused(tmp_path, other, words):
    with pytest.raises(Invalid, match=words):
        ordered(tmp_path, a=based_on("s-b"), b=other)


def test_the_platform_of_the_nodes_is_built(tmp_path):
    arm, x86 = "linux/arm64", "linux/amd64"
    free, both = ordered(tmp_path, a=based_on("x"), b=based_on("x", f"platforms: [{arm}, {x86}]"))
    assert platform_for(free, {x86}, arm) == platform_for(both, {x86}, arm) == x86
    assert platform_for(free, {x86, arm}, arm) == ""


async def test_a_secret_reaches_buildx_but_not_its_arguments_or_the_cluster(tmp_path, monkeypatch):
    write(tmp_path, {"docker": '#!/bin/sh\necho "$@"; echo $BUILD_SECRET_0; cat; echo; exit 3'})
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("TOKEN", "hush")
    body = based_on("x", "secrets: [{source: k, target: t}], ssh: [default]")
    stack = loaded(tmp_path, f"a: {{{body}}}", "secrets: {k: {environment: TOKEN}}")
    lines: list[str] = []
    with pytest.raises(MeshswarmError, match="code 3"):
        await builders.build_with_buildx(stack.builds[0], lines.append)
    options = "--file=- --tag=s-a --ssh=default --secret=id=t,env=BUILD_SECRET_0"
    command = f"buildx build --load --progress=plain {options} -- {tmp_path}"
    assert (lines, stack.files) == ([command, "hush", "FROM x"], ())


def test_the_engine_and_the_logins_are_those_of_the_docker_command(tmp_path, monkeypatch):
    auths = {host: {"auth": "bWU6cHc="} for host in ("a.test", "b.test")}
    meta = f"contexts/meta/{hashlib.sha256(b'desk').hexdigest()}/meta.json"
    write(tmp_path, {"config.json": json.dumps({"currentContext": "desk", "auths": auths})})
    write(tmp_path, {meta: '{"Endpoints": {"docker": {"Host": "unix:///desk"}}}'})
    for name, value in {"CONFIG": str(tmp_path), "HOST": "", "CONTEXT": ""}.items():
        monkeypatch.setenv(f"DOCKER_{name}", value)
    assert list(logins_for(["a.test/app:1", "busybox"], print)) == ["a.test"]
    assert context_variables() == {"DOCKER_HOST": "unix:///desk"}
    monkeypatch.setenv("DOCKER_CONTEXT", "gone")
    with pytest.raises(Invalid, match="context gone is missing"):
        context_variables()
