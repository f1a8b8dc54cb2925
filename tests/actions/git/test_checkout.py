"""A stack gets all files of its repository, and nothing of the manager that reads it."""

import io
import os
import subprocess
import sys
import tarfile

import pytest

from meshswarm.actions.builds.context import dockerfile_of, pack
from meshswarm.actions.git.reading import fingerprint
from meshswarm.errors import Invalid
from meshswarm.model.git import reason_of
from tests.actions.git.checkouts import LARGE, Link, checkout, load, web

DOCKERFILE = {"app/Dockerfile": "FROM scratch\nCOPY . /"}

USES = {
    "include": web(top="include: [PLACE/compose.yml]"),
    "include's variables": web(top="include: [{path: o.yml, env_file: PLACE/file}]"),
    "include's folder": web(top="include: [{path: o.yml, project_directory: PLACE}]"),
    "extends": web("extends: {file: PLACE/compose.yml, service: other}"),
    "env_file": web("env_file: [{path: PLACE/file, required: false}]"),
    "label_file": web("label_file: PLACE/file"),
    "config": web("configs: [c]", "configs: {c: {file: PLACE/file}}"),
    "secret": web("secrets: [c]", "secrets: {c: {file: PLACE/file}}"),
    "seccomp": web("security_opt: [seccomp=PLACE/json]"),
    "mounted file": web("volumes: ['PLACE/file:/f:ro']"),
    "mounted folder": web("volumes: ['PLACE:/f:ro']"),
    "mounted for writing": web("volumes: ['PLACE:/f']"),
    "context": web("build: PLACE"),
    "dockerfile": web("build: {dockerfile: PLACE/Dockerfile}"),
    "COMPOSE_FILE": {"app/.env": "COMPOSE_FILE=PLACE/compose.yml"},
}
OTHER = {
    "compose.yml": "services: {other: {image: i}}",
    "file": "A=1",
    "json": "{}",
    "Dockerfile": "FROM scratch",
}


def using(use, place):
    files = {name: text.replace("PLACE", str(place)) for name, text in USES[use].items()}
    return {"app/o.yml": OTHER["compose.yml"], **files}


@pytest.fixture
def root(tmp_path, monkeypatch):
    """Yield the place for a checkout. The test fails if it touches the folder `outside`."""
    outside, touched = checkout(tmp_path / "outside", OTHER), []

    def watched(call, follows):
        def watch(path, *arguments, **options):
            touched.append((path, options.get("follow_symlinks", follows)))
            return call(path, *arguments, **options)

        return watch

    with monkeypatch.context() as patch:
        patch.setattr(io, "open", watched(io.open, True))
        for name in ("stat", "lstat", "readlink", "scandir", "listdir", "open", "access"):
            patch.setattr(os, name, watched(getattr(os, name), name not in ("lstat", "readlink")))
        yield tmp_path / "root"
    named = [(str(path), follows) for path, follows in touched if "\0" not in str(path)]
    places = {
        os.path.realpath(path if follows else os.path.dirname(path)) for path, follows in named
    }
    assert [] == [place for place in places if place.startswith(str(outside))]


def refusal(root, files, path="app"):
    with pytest.raises(Invalid) as caught:
        load(checkout(root, files), path)
    assert str(root) not in str(caught.value)
    assert "(repository)" not in str(caught.value)
    return str(caught.value)


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("place", ["../shared", "./link"])
def test_other_folders_of_the_repository_can_be_used(root, use, place):
    checkout(root / "shared", OTHER)
    loaded = load(checkout(root, {**using(use, place), "app/link": Link("../shared")}))
    assert "app" == loaded.spec.name
    assert str(root) not in repr((loaded.spec, loaded.warnings))


@pytest.mark.parametrize("use", USES)
def test_no_path_leads_out_of_the_repository(root, use):
    outside = root.parent / "outside"
    links = {
        "app/absolute": Link(outside),
        "app/chain": Link("top/../outside"),
        "app/top": Link(".."),
        "app/back": Link("../../root/app"),
        "app/gap": Link("missing/../absolute"),
    }
    checkout(root, links)
    places = ["../../outside", "./absolute", "./chain", "./back", "./gap"]
    for place in places if "mounted" in use else [*places, outside]:
        assert "leads out of the repository" in refusal(root, using(use, place)), place


@pytest.mark.parametrize("use", USES)
def test_a_submodule_cannot_be_used(root, use):
    files = {**using(use, "../lib"), "lib": Link("(submodule)")}
    assert "`lib` is a submodule" in refusal(root, files)


@pytest.mark.parametrize(
    "name",
    [
        *(".env", "compose.yml", "compose.override.yml", "Dockerfile", "dockerfile"),
        *(".dockerignore", "Dockerfile.dockerignore"),
    ],
)
def test_a_file_that_is_read_unasked_cannot_be_a_link_to_the_outside(root, name):
    files = {**web("build: ."), **DOCKERFILE, f"app/{name}": Link("../../outside/file")}
    assert "leads out of the repository" in refusal(root, files)


def test_the_home_folder_is_outside(root):
    files = {**web("env_file: ~/file"), "app/.env": f"HOME={root.parent}/outside"}
    assert "leads out of the repository" in refusal(root, files)


@pytest.mark.parametrize("path", ["../outside", "out", "out/compose.yml"])
def test_the_folder_itself_cannot_be_outside(root, path):
    assert "leads out" in refusal(root, {"out": Link("../outside")}, path)


@pytest.mark.parametrize("pattern", ["out", "out/file", "*/f*", "**/file", "../../outside/*"])
def test_links_in_contexts_and_large_folders_stay_links(root, pattern):
    files = {
        **web("build: ., volumes: ['.:/f:ro']"),
        "app/Dockerfile": f"FROM scratch\nCOPY {pattern} /",
        "app/large": LARGE,
        "app/out": Link("../../outside"),
    }
    loaded, packed = load(checkout(root, files)), io.BytesIO()
    fingerprint(loaded, b"")
    pack(loaded.builds[0], dockerfile_of(loaded.builds[0]), packed)
    with tarfile.open(fileobj=io.BytesIO(packed.getvalue())) as archive:
        assert archive.getmember("out").issym()


def test_a_linked_project_sends_the_large_folder_that_was_checked(root):
    files = {
        "app/.env": "COMPOSE_FILE=top/compose.yml",
        "app/top": Link(".."),
        "app/outside/large": LARGE,
        "compose.yml": web("volumes: ['../outside:/f:ro']")["app/compose.yml"],
    }
    assert "leads out" in refusal(root, files)


LFS = {"app/d/e/video": Link("(git-lfs)")}
BOUND = "volumes: {v: {driver: local, driver_opts: {o: bind, type: none, device: ./d}}}"


@pytest.mark.parametrize(
    ("files", "said"),
    [
        (web("volumes: ['./d:/d:ro']") | LFS, "`app/d/e/video` is stored in Git LFS"),
        (web("volumes: ['./d:/d']") | LFS | {"app/d/a": LARGE}, "Git LFS"),
        (web("build: .") | LFS, "Git LFS"),
        (web("volumes: ['./html:/html:ro']"), "the folder `app/html` is missing"),
        (web("env_file: [key]") | {"app/key": Link("(git-crypt)")}, "encrypted with git-crypt"),
        (web("build: 'https://example.invalid/a.git'"), "is not in the repository"),
        (web("build: {additional_contexts: {a: ../../outside}}"), "with additional_contexts"),
        (web("build: {secrets: [s]}", "secrets: {s: {file: ../../outside/file}}"), "secrets"),
        (web("build: {ssh: [default]}"), "cannot build with ssh"),
        (web("build: {dockerfile: gone}"), "there is no file app/gone"),
        (web("build: gone"), "the context app/gone is not a folder"),
        (web("build: .") | {"app/.dockerignore": "[z-a]"}, "app/.dockerignore:1"),
        (web("env_file: ."), "Is a directory"),
        (web(f"env_file: {'n' * 300}"), "too long"),
        (web("env_file: loop") | {"app/loop": Link("loop")}, "more than 40 links"),
        (web("volumes: ['$PWD/d:/d']"), "app_web: uses the path of the project's folder"),
        (web("volumes: ['v:/d']", BOUND), "which no node has"),
        (web("build: {dockerfile: $PWD/Dockerfile}"), "which no node has"),
        (web("configs: [c]", "configs: {c: {content: $PWD}}"), "which no node has"),
        (web("user: a$PATH"), "app/compose.yml:1: the variable PATH is not set; give"),
        (web("environment: [PATH]"), "the variable PATH is not set; give"),
        (web("env_file: e") | {"app/e": "A=$B"}, "the variable B is not set; give"),
        (web() | {"app/.env": "COMPOSE_FILE=-"}, "leads out"),
        (web() | {"app/.env": "COMPOSE_FILE=compose.yml:gone.yml"}, "no file gone.yml"),
        (web(top="name: shop"), "--path shop=app"),
        (web() | {"app/.env": "COMPOSE_PROJECT_NAME=shop"}, "--path shop=app"),
    ],
)
def test_a_refusal_gives_its_reason(root, files, said):
    assert said in refusal(root, DOCKERFILE | files)


@pytest.mark.parametrize(
    "more", [{"app/.dockerignore": "d"}, {"app/Dockerfile": "FROM scratch\nCOPY *.yml /"}]
)
def test_an_unused_file_of_lfs_is_harmless(root, more):
    assert 1 == len(load(checkout(root, web("build: .") | DOCKERFILE | LFS | more)).builds)


@pytest.mark.parametrize("path", ["gone", "app/inner", "app/gone.yml", "app/compose.yml/x"])
def test_no_folder_above_is_searched(root, path):
    assert load(checkout(root, web() | {"app/inner/.env": "COMPOSE_FILE=:"}), path) is None


def test_files_and_profiles_are_chosen_as_by_compose(root):
    def names(path, files):
        return sorted(service.name for service in load(checkout(root, files), path).spec.services)

    more = "services: {a: {image: i}, b: {image: '${B:-i}', profiles: [p]}}"
    assert ["app_a", "app_web"] == names("app", web() | {"app/compose.override.yml": more})
    assert ["app_web"] == names("app/compose.yml", {})
    chosen = "COMPOSE_FILE=app/compose.override.yml\nCOMPOSE_PROFILES=p"
    assert ["app_a", "app_b"] == names(".", {".env": chosen})


def test_a_chosen_name_wins(root):
    assert "app" == load(checkout(root, web(top="name: shop")), is_named=True).spec.name


def test_a_plain_process_gets_no_folder(root):
    loaded = load(checkout(root, web("command: sleep 1, x-meshswarm: {runtime: process}")))
    assert loaded.spec.services[0].task.working_dir is None


@pytest.mark.slow
def test_reading_a_stack_loads_no_client():
    code = "from meshswarm.actions.git import checkout, reading; import sys; print(*sys.modules)"
    modules = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert set() == {"zmq", "docker", "meshswarm.client"} & set(modules)


def test_a_refused_include_is_named_as_it_was_written(root):
    with pytest.raises(Invalid) as caught:
        load(checkout(root, using("include", "/elsewhere")))
    assert "`/elsewhere/compose.yml` cannot be read" in reason_of(caught.value)
