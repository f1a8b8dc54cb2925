"""Several files become one project."""

import pytest

from meshswarm.compose.load import load_project
from meshswarm.compose.project import Asked, find
from meshswarm.errors import Invalid, NotFound
from meshswarm.model.service import Condition


def project(contents, /, *, here="/p", environment=None, **asked):
    """The stack that these files make, by their paths below /p."""
    contents = {f"/p/{path}": text.encode() for path, text in contents.items()}
    folders = {path.rsplit("/", 1)[0] for path in contents}

    def read(path):
        if path in folders:
            raise IsADirectoryError(path)
        return contents.get(path)

    found = find(Asked(**asked), here=here, environment=environment or {}, read=read)
    return load_project(found, read)


def services(contents, /, **asked):
    return {service.name: service.task for service in project(contents, **asked).spec.services}


def faults(contents, /, **asked):
    with pytest.raises(Invalid) as reported:
        project(contents, **asked)
    return reported.value.details


BASE = """
services:
  web:
    image: nginx:1
    command: [serve, "80"]
    environment: {A: base, B: base}
    labels: [one=1]
    ports: ["8080:80", "9090:90"]
    volumes: ["data:/data", "/scratch"]
    configs: [motd]
    healthcheck: {test: "true", interval: 5s}
volumes: {data: {}, other: {}}
configs: {motd: {content: hello}, new: {content: bye}}
"""


def test_a_later_file_replaces_values_and_adds_to_lists():
    web = services(
        {
            "compose.yml": BASE,
            "compose.override.yml": """
services:
  web:
    image: nginx:2
    command: [serve]
    environment: ["B=later", "C=later"]
    labels: {two: 2}
    ports: ["8080:80", "7070:70"]
    volumes: ["other:/data"]
    configs: [{source: new, target: /motd}]
    healthcheck: {interval: 9s}
""",
        }
    )["p_web"]
    assert (web.image, web.command) == ("nginx:2", ("serve",))
    assert web.environment == {"A": "base", "B": "later", "C": "later"}
    assert web.labels == {"one": "1", "two": "2"}
    assert [port.published for port in web.ports] == [8080, 9090, 7070]
    assert [(mount.source, mount.target) for mount in web.mounts] == [
        ("p_other", "/data"),
        (None, "/scratch"),
    ]
    assert [file.source for file in web.files] == ["p_new"]
    assert (web.healthcheck.interval_s, web.healthcheck.test) == (9, ("CMD-SHELL", "true"))


def test_reset_takes_away_and_override_replaces_as_a_whole():
    web = services(
        {
            "compose.yml": BASE,
            "more.yml": """
services:
  web:
    command: !reset null
    configs: !reset []
    ports: !override ["1:1"]
    environment: !override {C: new}
""",
        },
        files=("compose.yml", "more.yml"),
    )["p_web"]
    assert (web.command, web.files, web.environment) == (None, (), {"C": "new"})
    assert [port.published for port in web.ports] == [1]


def test_a_service_extends_others_of_its_file_and_of_another_folder():
    files = {
        "compose.yml": """
services:
  web: {extends: base, command: [web], environment: {B: web}}
  base: {extends: {service: common, file: lib/common.yml}, environment: {A: base, B: base}}
""",
        "lib/common.yml": """
services:
  common: {extends: root, volumes: [./files:/files], env_file: vars}
  root: {image: busybox, stop_signal: SIGINT}
""",
        "lib/vars": "FROM=file",
    }
    web = services(files)["p_web"]
    assert (web.image, web.command, web.stop_signal) == ("busybox", ("web",), "SIGINT")
    assert web.environment == {"FROM": "file", "A": "base", "B": "web"}
    assert [mount.source for mount in web.mounts] == ["/p/lib/files"]


def test_an_extending_service_resets_what_it_inherits():
    text = """
services:
  base: {image: x, ports: ["1:1"], command: [a]}
  web: {extends: base, ports: !reset [], command: !reset null}
"""
    web = services({"compose.yml": text})["p_web"]
    assert (web.ports, web.command) == ((), None)


def test_an_included_project_has_its_own_folder_and_variables():
    files = {
        "compose.yml": """
include: [db/compose.yml, {path: [cache.yml, more.yml], env_file: cache.env}]
services:
  web: {image: web, depends_on: [db, cache]}
  db: {command: [mine]}
""",
        ".env": "OUTER=outside",
        "db/compose.yml": """
include: [../inner.yml]
services:
  db: {image: "db:$TAG", env_file: db.env, environment: [TAG, OUTER], volumes: [data:/data]}
volumes: {data: {}}
""",
        "db/.env": "TAG=15\nOUTER=inside",
        "db/db.env": "USER=db",
        "inner.yml": "services: {inner: {image: inner}}",
        "cache.yml": "services: {cache: {image: 'redis:$TAG'}}",
        "more.yml": "services: {cache: {user: me}}",
        "cache.env": "TAG=7",
    }
    found = services(files)
    assert sorted(found) == ["p_cache", "p_db", "p_inner", "p_web"]
    assert (found["p_db"].image, found["p_db"].command) == ("db:15", ("mine",))
    assert found["p_db"].environment == {"USER": "db", "TAG": "15", "OUTER": "outside"}
    assert (found["p_cache"].image, found["p_cache"].user) == ("redis:7", "me")


PROFILES = """
services:
  web: {image: x}
  debug: {image: x, profiles: [debug, all]}
  tools: {image: x, profiles: [tools], depends_on: {web: {condition: service_started}}}
"""


@pytest.mark.parametrize(
    ("asked", "environment", "expected"),
    [
        ({}, {}, ["web"]),
        ({"profiles": ("debug",)}, {}, ["debug", "web"]),
        ({}, {"COMPOSE_PROFILES": "tools, all"}, ["debug", "tools", "web"]),
        ({"profiles": ("*",)}, {}, ["debug", "tools", "web"]),
    ],
)
def test_services_with_profiles_run_when_one_is_chosen(asked, environment, expected):
    found = services({"compose.yml": PROFILES}, environment=environment, **asked)
    assert sorted(found) == [f"p_{name}" for name in expected]


@pytest.mark.parametrize(
    ("files", "asked", "environment", "image"),
    [
        ({"docker-compose.yml": "a", "compose.yaml": "b"}, {}, {}, "b"),
        ({"docker-compose.yml": "a", "docker-compose.override.yml": "b"}, {}, {}, "b"),
        ({"compose.yml": "a", "x.yml": "b"}, {"files": ("x.yml",)}, {}, "b"),
        ({"compose.yml": "a", "dir/compose.yml": "b"}, {"files": ("dir",)}, {}, "b"),
        ({"compose.yml": "a", "x.yml": "b"}, {}, {"COMPOSE_FILE": "compose.yml:x.yml"}, "b"),
        ({"compose.yml": "a", "sub/x": "b"}, {"here": "/p/sub"}, {}, "a"),
    ],
)
def test_the_file_is_found_as_compose_finds_it(files, asked, environment, image):
    texts = {path: f"services: {{web: {{image: {text}}}}}" for path, text in files.items()}
    assert [
        service.image for service in services(texts, environment=environment, **asked).values()
    ] == [image]


def test_dotenv_names_the_files_and_the_project():
    files = {
        ".env": "COMPOSE_FILE=a.yml\nCOMPOSE_PROJECT_NAME=photos",
        "a.yml": "name: other\nservices: {web: {image: '$COMPOSE_PROJECT_NAME'}}",
    }
    assert services(files)["photos_web"].image == "photos"


def test_other_files_of_variables_take_the_place_of_dotenv():
    files = {".env": "A=1\nB=1", "x.env": "A=2", "compose.yml": "services: {a: {image: 'x$A$B'}}"}
    assert services(files, env_files=("x.env",))["p_a"].image == "x2"


def test_without_a_file_the_command_that_helps_is_told():
    with pytest.raises(NotFound, match="no Compose file in /p/sub, nor in a folder above it"):
        project({}, here="/p/sub")


@pytest.mark.parametrize(
    ("files", "fault"),
    [
        (
            {"compose.yml": "services: {a: {image: x, extends: b}}"},
            "compose.yml:1: services.a.extends: there is no service `b` in this file",
        ),
        (
            {"compose.yml": "services:\n  a: {extends: b}\n  b: {extends: a}"},
            "compose.yml:3: services.b.extends: services extend each other: a -> b -> a",
        ),
        (
            {"compose.yml": "include: [x.yml]", "x.yml": "include: [compose.yml]"},
            "x.yml:1: include: `compose.yml` includes itself",
        ),
        ({"compose.yml": "include: [x.yml]"}, "compose.yml:1: there is no file `x.yml`"),
        (
            {"compose.yml": "include: [x.yml]", "x.yml": "services:\n  a: {image: x, foo: 1}"},
            "x.yml:2: services.a.foo: unknown key",
        ),
        (
            {
                "compose.yml": "services: {a: {image: x, security_opt: [A]}}",
                "compose.override.yml": "services:\n  a:\n    security_opt: {A: 1}",
            },
            "compose.override.yml:3: a mapping cannot be merged with a list in compose.yml:1",
        ),
    ],
)
def test_faults_name_the_file_that_they_are_in(files, fault):
    assert faults(files)[0] == fault


def test_a_dependency_of_another_profile_is_told_with_it():
    text = "services: {a: {image: x, depends_on: [b]}, b: {image: x, profiles: [p]}}"
    (fault,) = faults({"compose.yml": text})
    assert fault.endswith("`b` is in the profile p, which is not chosen: use --profile p")
    assert (
        project({"compose.yml": text}, profiles=("p",)).spec.services[0].depends_on[0].condition
        is Condition.STARTED
    )


def test_included_projects_extend_one_file_with_their_own_variables():
    numbers = range(190)
    files = {
        "compose.yml": f"include: {[f'{number}/compose.yml' for number in numbers]}",
        "base.yml": "services: {base: {image: 'x:$TAG'}}",
    }
    service = "{extends: {file: ../base.yml, service: base}}"
    for number in numbers:
        files[f"{number}/compose.yml"] = f"services: {{s{number}: {service}}}"
        files[f"{number}/.env"] = f"TAG={number}"
    images = {name: task.image for name, task in services(files).items()}
    assert images == {f"p_s{number}": f"x:{number}" for number in numbers}


@pytest.mark.parametrize(
    ("asked", "name", "image"),
    [({}, "photos_a", "here-there"), ({"files": ("sub/a.yml",)}, "sub_a", "there-there")],
)
def test_dotenv_of_this_folder_wins_unless_the_file_is_named(asked, name, image):
    files = {
        ".env": "COMPOSE_FILE=sub/a.yml\nCOMPOSE_PROJECT_NAME=photos\nA=here",
        "sub/.env": "A=there\nB=there",
        "sub/a.yml": "services: {a: {image: $A-$B}}",
    }
    assert services(files, **asked)[name].image == image


def test_a_folder_called_dotenv_is_skipped_unless_it_is_named():
    """Python's virtual environments often have this name."""
    files = {".env/pyvenv.cfg": "", "a.yml": "services: {a: {image: x}}"}
    assert list(services(files | {"compose.yml": "include: [a.yml]"})) == ["p_a"]
    named = files | {"compose.yml": "include: [{path: a.yml, env_file: .env}]"}
    assert "`.env` cannot be read" in faults(named)[0]
    assert "cannot be read" in faults(files, files=("a.yml",), env_files=(".env",))[0]


def test_a_folder_is_read_with_its_override_file():
    files = {
        "shop/compose.yml": "services: {a: {image: base}}",
        "shop/compose.override.yml": "services: {a: {image: later}}",
    }
    assert services(files, files=("shop",))["shop_a"].image == "later"
    assert services(files, files=("shop/compose.yml",))["shop_a"].image == "base"


def test_a_very_long_chain_of_extends_is_refused():
    chain = "".join(f"  s{number}: {{extends: s{number + 1}}}\n" for number in range(3000))
    [fault] = faults({"compose.yml": f"services:\n{chain}  s3000: {{image: x}}"})
    assert "more than 100 levels" in fault


def test_includes_that_multiply_are_refused():
    files = {f"{level}.yml": f"include: [{level + 1}.yml, {level + 1}.yml]" for level in range(12)}
    [fault] = faults(files | {"12.yml": "services: {}"}, files=("0.yml",))
    assert "files are included more than 1000 times" in fault


@pytest.mark.parametrize(
    "service",
    [
        "{image: $WHERE}",
        "{image: x, volumes: ['$WHERE:/data']}",
        "{image: x, deploy: {placement: {constraints: [node.hostname == $WHERE]}}}",
    ],
)
def test_an_error_names_the_unset_variable_in_its_value(service):
    [fault] = faults({"compose.yml": f"services: {{a: {service}}}"})
    assert fault.endswith("(WHERE is not set: set it in the environment or in `.env`)")


@pytest.mark.parametrize(
    ("attribute", "way_out"),
    [
        ("secrets: [key]", "make it, or write `external: true`"),
        ("volumes: ['/a:/b:/c']", "write [SOURCE:]TARGET[:OPTIONS]"),
        ("deploy: {placement: {constraints: ['node.id ==']}}", "needs a value after `==`"),
        ("deploy: {placement: {constraints: ['node.id == a!']}}", "use letters, digits"),
    ],
)
def test_a_refusal_has_a_way_out(attribute, way_out):
    text = f"services: {{a: {{image: x, {attribute}}}}}\nsecrets: {{key: {{file: key}}}}"
    assert way_out in faults({"compose.yml": text})[0]


@pytest.mark.parametrize(
    ("build", "context", "args"),
    [
        (".", "/sub", {}),
        ("{args: [A=b c, B, C]}", "/sub", {"A": "b c", "B": "1"}),
        ("{context: /src}", "/src", {}),
        ("{context: 'git@host:a.git'}", "git@host:a.git", {}),
    ],
)
def test_the_build_of_an_included_file_starts_in_its_folder(build, context, args):
    files = {"compose.yml": "include: [sub/a.yml]", ".env": "B=1"}
    [found] = project(files | {"sub/a.yml": f"services: {{a: {{build: {build}}}}}"}).builds
    assert (found.folder or found.recipe.remote).endswith(context)
    assert (found.image, found.recipe.args) == ("p-a", args)
