"""`deploy` finds a project as `docker compose` does, and leaves other projects alone."""

import json

import pytest

from meshswarm.cli.main import main
from tests.support.fake_cluster import FakeClient, cluster_of

WEB = "services: {web: {image: 'web:1'}}"


@pytest.fixture
def client():
    return FakeClient(cluster_of("n1"))


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """The folder of a project, and the one that commands are given in."""
    made = tmp_path / "shop"
    made.mkdir()
    monkeypatch.chdir(made)
    return made


def _services(client):
    return sorted(service.spec.name for service in client.view.services.values())


def test_the_project_of_this_folder_is_deployed_with_its_override(client, folder):
    (folder / "compose.yaml").write_text(WEB)
    (folder / "compose.override.yaml").write_text("services: {db: {image: 'db:1'}}")
    assert main(["deploy", "-d"], client.connect) == 0
    assert _services(client) == ["shop_db", "shop_web"]


def test_files_profiles_and_the_name_are_chosen_as_in_compose(client, folder):
    (folder / "a.yml").write_text("services: {web: {image: '$TAG'}, x: {image: x, profiles: [p]}}")
    (folder / "b.yml").write_text("services: {db: {image: 'db:1'}}")
    (folder / "vars").write_text("TAG=web:2")
    asked = ["-f", "a.yml", "-f", "b.yml", "-p", "live", "--profile", "p", "--env-file", "vars"]
    assert main(["deploy", *asked, "-d"], client.connect) == 0
    assert _services(client) == ["live_db", "live_web", "live_x"]
    assert client.view.find_service("live_web").spec.task.image == "web:2"


def test_a_missing_file_is_named(client, folder, capsys):
    assert main(["deploy", "-f", "nope.yml"], client.connect) == 5
    assert "there is no file nope.yml" in capsys.readouterr().err


def test_another_project_of_the_same_name_is_not_removed(client, folder, capsys):
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy", "-d"], client.connect) == 0
    (folder / "compose.yaml").write_text("services: {api: {image: 'api:1'}}")
    assert main(["deploy", "-d"], client.connect) == 6
    said = capsys.readouterr().err
    assert "it runs shop_web" in said
    assert "the file has shop_api" in said
    assert "-p NAME" in said
    assert _services(client) == ["shop_web"]
    assert main(["deploy", "-d", "--replace"], client.connect) == 0
    assert _services(client) == ["shop_api"]


def test_a_project_in_another_folder_of_the_same_name_does_not_replace_the_first(
    client, folder, capsys, monkeypatch
):
    """Both have a service `web`, so only the folder tells them apart."""
    (folder / "compose.yaml").write_text(WEB)
    other = folder.parent / "other" / "shop"
    other.mkdir(parents=True)
    (other / "compose.yaml").write_text("services: {web: {image: 'blog:1'}}")
    assert main(["deploy", "-d"], client.connect) == 0
    monkeypatch.chdir(other)
    for command in (["plan"], ["deploy", "-d"]):
        assert main(command, client.connect) == 6
        said = capsys.readouterr().err
        assert f"it runs {folder / 'compose.yaml'}" in said
        assert f"this is {other / 'compose.yaml'}" in said
    assert client.view.find_service("shop_web").spec.task.image == "web:1"
    assert main(["deploy", "-d", "--replace"], client.connect) == 0
    assert main(["deploy", "-d"], client.connect) == 0
    assert client.view.find_service("shop_web").spec.task.image == "blog:1"


def test_projects_in_folders_of_the_same_name_are_told_by_their_services(client, folder, capsys):
    (folder / "compose.yaml").write_text(WEB)
    other = folder.parent / "other" / "shop"
    other.mkdir(parents=True)
    (other / "compose.yaml").write_text("services: {blog: {image: 'blog:1'}}")
    assert main(["deploy", "-d"], client.connect) == 0
    assert main(["deploy", "-d", str(other)], client.connect) == 6
    said = capsys.readouterr().err
    assert "it runs shop_web" in said
    assert "the file has shop_blog" in said


def test_a_project_that_moved_or_has_a_chosen_name_is_deployed(client, folder, monkeypatch):
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy", "-d"], client.connect) == 0
    other = folder.parent / "other" / "shop"
    other.mkdir(parents=True)
    (other / "compose.yaml").write_text(WEB)
    monkeypatch.chdir(other)
    assert main(["deploy", "-d", "-p", "shop"], client.connect) == 0
    monkeypatch.chdir(folder)
    (other / "compose.yaml").unlink()
    assert main(["deploy", "-d"], client.connect) == 0


def test_what_a_deploy_removes_is_said(client, folder, capsys):
    (folder / "compose.yaml").write_text("services: {web: {image: 'web:1'}, db: {image: 'db:1'}}")
    assert main(["deploy", "-d"], client.connect) == 0
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy", "-d"], client.connect) == 0
    assert "removing what is no longer in the file: shop_db\n" in capsys.readouterr().err


def test_the_runs_of_a_job_are_not_said_to_be_removed(client, folder, capsys):
    job = "jobs: {report: {image: 'web:1', triggers: {manual: true}}}"
    (folder / "compose.yaml").write_text(f"{WEB}\n{job}")
    assert main(["deploy", "-d"], client.connect) == 0
    assert main(["job", "run", "shop_report", "-d"], client.connect) == 0
    assert main(["deploy", "-d"], client.connect) == 0
    assert "removing" not in capsys.readouterr().err
    assert ["shop_report-1", "shop_web"] == _services(client)


@pytest.mark.parametrize(
    ("build", "arguments", "code", "words"),
    [
        (".", "deploy --dry-run", 0, "would build shop-web\n"),
        (".", "plan", 0, "would build shop-web\n"),
        ("., image: app", "plan", 0, "would build app\n"),
        ("., image: app", "plan --build", 0, "would build app\n"),
        ("., image: app, pull_policy: build", "plan", 0, "would build app\n"),
        (
            "{dockerfile_inline: FROM os}}, os: {image: os, build: .",
            "up web --dry-run",
            0,
            "would build os, only as the base of another\n",
        ),
        (".", "image push app:1", 1, "--from NODE"),
        (".", "deploy --no-build", 3, "the cluster has no image shop-web"),
        (".", "deploy --no-build --build-on n1", 2, "does not go with --no-build"),
        (".", "deploy --build-on nobody", 5, "nobody"),
        (".", "deploy", 1, "meshswarm up -d --build-on auto"),
        ("./web", "deploy", 3, "web is not a folder"),
        ("{dockerfile: Live}", "plan", 3, "at: compose.yaml:1, services.web.build"),
        ("{ssh: [default]}", "deploy", 3, "buildx for ssh, which is not installed"),
        ("{ssh: [default]}", "deploy --build-on n1", 3, "deploy without --build-on"),
    ],
)
def test_builds_on_a_host_without_docker(
    client, folder, capsys, monkeypatch, build, arguments, code, words
):
    monkeypatch.setenv("DOCKER_HOST", f"unix://{folder}/none")
    monkeypatch.setenv("PATH", str(folder))
    (folder / "compose.yaml").write_text(f"services: {{web: {{build: {build}}}}}")
    (folder / "Dockerfile").write_text("FROM scratch")
    assert main(arguments.split(), client.connect) == code
    assert words in capsys.readouterr().err


def test_config_prints_the_resolved_project(client, folder, capsys):
    (folder / "compose.yaml").write_text("services: {web: {image: x, ports: ['80:80']}}")
    assert main(["compose", "config", "-o", "json"], client.connect) == 0
    service = json.loads(capsys.readouterr().out)["services"]["web"]
    assert service["ports"] == [
        {"mode": "ingress", "target": 80, "published": "80", "protocol": "tcp"}
    ]


def test_config_refuses_what_compose_refuses_and_warns_of_the_rest(client, folder, capsys):
    (folder / "compose.yaml").write_text("services: {web: {image: x, enviroment: {A: b}}}")
    assert main(["compose", "config"], client.connect) == 3
    assert "did you mean `environment`?" in capsys.readouterr().err
    (folder / "compose.yaml").write_text("services: {web: {image: 'x:$TAG', restart: typo}}")
    assert main(["compose", "config"], client.connect) == 0
    said = capsys.readouterr().err
    assert "the variable TAG is not set" in said
    assert "`meshswarm up` refuses this: must be no, on-failure" in said


def test_support_tells_what_an_attribute_means(client, capsys):
    assert main(["compose", "support", "shm_size", "-o", "json"], client.connect) == 0
    rows = {row["attribute"]: row["support"] for row in json.loads(capsys.readouterr().out)}
    assert rows["services.*.shm_size"] == "yes"
    assert main(["compose", "support", "nonsense"], client.connect) == 5


@pytest.mark.parametrize(
    ("step", "said"),
    [("put_files", "nothing was changed"), ("wait", "the cluster completes the deploy")],
)
def test_an_interrupted_deploy_says_whether_it_goes_on(
    client, folder, capsys, monkeypatch, step, said
):
    async def interrupted(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(f"meshswarm.actions.stacks.deploy.{step}", interrupted)
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy"], client.connect) == 130
    assert f"interrupted: {said}" in capsys.readouterr().err


def test_a_service_that_scale_has_turned_off_is_named(client, folder, capsys):
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy", "-d"], client.connect) == 0
    assert main(["service", "scale", "shop_web=0", "-d"], client.connect) == 0
    assert main(["deploy", "--timeout", "5"], client.connect) == 0
    assert "shop_web keeps 0 replicas" in capsys.readouterr().err


@pytest.mark.parametrize("services", ["{}", "{web: {image: x, profiles: [live]}}"])
def test_a_file_without_chosen_services_does_not_empty_the_stack(client, folder, capsys, services):
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy", "-d"], client.connect) == 0
    (folder / "compose.yaml").write_text(f"services: {services}")
    for command in (["plan"], ["deploy", "-d"]):
        assert main(command, client.connect) == 6
        assert "--profile NAME" in capsys.readouterr().err
    assert _services(client) == ["shop_web"]


def test_what_replace_removes_is_said_first(client, folder, capsys):
    (folder / "compose.yaml").write_text(WEB)
    assert main(["deploy", "-d"], client.connect) == 0
    (folder / "compose.yaml").write_text("services: {api: {image: x}}")
    capsys.readouterr()
    assert main(["deploy", "-d", "--replace"], client.connect) == 0
    assert capsys.readouterr().err.startswith("removing what is no longer in the file: shop_web")


@pytest.mark.parametrize("command", [["deploy", "-d"], ["up", "--no-wait", "--remove-orphans"]])
def test_a_service_whose_profile_is_not_chosen_is_no_orphan(client, folder, capsys, command):
    services = "a: {image: x}, b: {image: x, profiles: [p]}"
    (folder / "compose.yaml").write_text(f"services: {{{services}, c: {{image: x}}}}")
    assert main(["deploy", "-d", "--profile", "p"], client.connect) == 0
    (folder / "compose.yaml").write_text(f"services: {{{services}}}")
    capsys.readouterr()
    assert main(["plan"], client.connect) == 0
    planned = capsys.readouterr().out
    assert (True, 1) == ("shop_c" in planned, planned.count("remove"))
    assert main(command, client.connect) == 0
    assert _services(client) == ["shop_a", "shop_b"]
    assert "without their --profile, these stay as they are: shop_b" in capsys.readouterr().err


def test_a_huge_file_is_refused_without_reading_all_of_it(client, folder, capsys):
    (folder / "compose.yaml").write_text("services: {web: {image: x, env_file: dump}}")
    with (folder / "dump").open("wb") as file:
        file.truncate(64 << 20)
    assert main(["deploy", "-d"], client.connect) == 3
    assert "`dump` cannot be read: it has more than 16 MiB" in capsys.readouterr().err
