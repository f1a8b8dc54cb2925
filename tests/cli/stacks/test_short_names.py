"""A short name means the service of the folder's stack, and never that of another project."""

import pytest

from meshswarm.actions.services.names import full_name
from meshswarm.actions.stacks.folder import find_folder
from meshswarm.actions.stacks.project import find_project, load
from meshswarm.cli.main import main
from meshswarm.errors import Conflict, NotFound
from tests.support.fake_cluster import FakeClient, cluster_of

WEB = "services:\n  web: {image: 'web:1'}\n"


@pytest.fixture
def view(tmp_path, monkeypatch):
    client = FakeClient(cluster_of("n1"))
    for name, text in ("shop", WEB), ("blog", WEB + "  db: {image: 'db:1'}\n"):
        (tmp_path / name / "src").mkdir(parents=True)
        (tmp_path / name / "compose.yaml").write_text(text)
        assert main(["deploy", "-d", str(tmp_path / name)], client.connect) == 0
    monkeypatch.chdir(tmp_path)
    return client.view


def test_outside_projects_a_name_must_be_unique(view):
    found = [full_name(view, name) for name in ("db", "db.2", "shop_web.1", "unknown")]
    assert found == ["blog_db", "blog_db.2", "shop_web.1", "unknown"]
    with pytest.raises(Conflict, match="blog_web, shop_web"):
        full_name(view, "web")


def test_in_a_project_only_its_stack_has_short_names(view, monkeypatch):
    monkeypatch.chdir("shop/src")
    assert [full_name(view, name) for name in ("web.2", "blog_db")] == ["shop_web.2", "blog_db"]
    for foreign in "db", view.find_service("blog_db").id[:3]:
        with pytest.raises(NotFound, match="stack shop has no service"):
            full_name(view, foreign)


def test_a_copy_of_a_project_does_not_reach_the_stack_of_the_original(view, tmp_path):
    (tmp_path / "compose.yaml").write_text(f"name: shop\n{WEB}")
    with pytest.raises(Conflict, match="another folder"):
        full_name(view, "web")


@pytest.mark.parametrize(
    "files",
    [
        {},
        {"compose.yaml": f"name: live\r\n\r\n{WEB}"},
        {"compose.yaml": f"\ufeffname: live\n{WEB}"},
        {"compose.yaml": f"name: live\n  long\n{WEB}"},
        {"compose.yaml": f"{WEB}'name': Live # comment"},
        {"compose.yaml": "{name: live, services: {web: {image: web}}}"},
        {"compose.yaml": f"name: a$STAGE\n{WEB}", ".env": "STAGE=live"},
        {"compose.override.yml": f"{WEB}name: live\n"},
        {".env": "COMPOSE_PROJECT_NAME=live"},
        {".env": "COMPOSE_FILE=b.yml", "b.yml": f"name: live\n{WEB}"},
    ],
)
def test_the_stack_of_a_folder_is_the_one_that_a_deploy_makes(files, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, text in {"compose.yaml": WEB, **files}.items():
        (tmp_path / name).write_text(text)
    assert find_folder().stack == load(find_project()).spec.name
