"""Services, secrets and configs over HTTP: status codes, versions, logins and rights."""

import base64
import json
from contextlib import asynccontextmanager

import pytest

from meshswarm.errors import Conflict
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.task import TaskState
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import PutConfig, PutService, RemoveService
from meshswarm.store.topics.docker_objects import ReleaseFile
from tests.support.builders import service_spec
from tests.support.fake_cluster import cluster_of, then, with_task
from tests.support.http_api import on_socket, serving
from tests.support.managers import managers

WEB = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "example.org/web:1"}}}


@asynccontextmanager
async def api(tmp_path):
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0]) as backend,
        on_socket(backend) as http,
    ):
        await cluster.members[0].read()
        yield backend, http


def refused(answer, status, words):
    message = answer.json()["message"]
    assert (status, True) == (answer.status_code, words in message), message


def encoded(text):
    return base64.b64encode(text.encode()).decode()


@pytest.mark.parametrize("root", ["/services", "/secrets", "/configs"])
async def test_a_short_word_is_not_taken_for_an_id(tmp_path, root):
    spec = WEB if root == "/services" else {"Name": "api-key", "Data": encoded("open")}
    async with api(tmp_path) as (_, http):
        key = (await http.post(f"{root}/create", json=spec)).json()["ID"]
        for method in http.get, http.delete:
            refused(await method(f"{root}/{key[:2]}"), 404, "at least 4 characters")
        assert (await http.delete(f"{root}/{key[:4]}")).is_success


async def test_the_life_of_a_service(tmp_path):
    async with api(tmp_path) as (_, http):
        made = await http.post("/v1.41/services/create", json=WEB | {"Colour": "red"})
        assert 201 == made.status_code
        assert ["unknown fields have no effect: Colour"] == made.json()["Warnings"]
        refused(await http.post("/services/create", json=WEB), 409, "already exists")
        refused(await http.post("/services/create", json=WEB | {"Name": "Web"}), 409, "exists")
        refused(await http.put("/services"), 404, "page not found")
        refused(await http.get("/v1.41/services/"), 404, "page not found")
        (row,) = (await http.get("/services?status=1")).json()
        assert (made.json()["ID"], 1) == (row["ID"], row["ServiceStatus"]["DesiredTasks"])
        path = f"/services/{row['ID'][:5]}/update?version={row['Version']['Index']}"
        refused(await http.post(path, json=WEB | {"Name": "new"}), 501, "renaming")
        refused(await http.post(f"{path}&rollback=x", json=WEB), 500, "rollback option")
        assert 200 == (await http.post(path, json=WEB | {"Labels": {"a": "1"}})).status_code
        refused(await http.post(path, json=WEB), 500, "update out of sequence")
        refused(await http.post("/services/web/update", json=WEB), 400, "invalid service version")
        for label, count in (("a=1", 1), ("a=2", 0)):
            found = await http.get("/services", params={"filters": json.dumps({"label": [label]})})
            assert count == len(found.json())
        refused(await http.get("/services/web/logs"), 400, "at least one stream")
        assert 200 == (await http.delete("/services/web")).status_code
        refused(await http.get("/services/web"), 404, "service web not found")
        refused(await http.get('/tasks?filters={"service":["web"]}'), 404, "not found")


async def test_bad_bodies_are_refused(tmp_path):
    async with api(tmp_path) as (_, http):
        headers = {"content-type": "application/json"}
        for body, status, words in (
            (b"{", 400, "invalid JSON"),
            (b"[" * 100_000, 400, "invalid JSON"),
            (b" " * (5 << 20), 500, "bytes at most"),
        ):
            answer = await http.post("/services/create", content=body, headers=headers)
            refused(answer, status, words)
        refused(await http.post("/services/create", content=b"{}"), 400, "Content-Type")


async def test_a_login_is_stored_for_the_registry_of_the_image(tmp_path):
    login = {"X-Registry-Auth": encoded('{"username": "anna", "password": "open"}')}
    async with api(tmp_path) as (backend, http):
        bad = await http.post("/services/create", json=WEB, headers={"X-Registry-Auth": "abcd"})
        refused(bad, 400, "X-Registry-Auth")
        assert 201 == (await http.post("/services/create", json=WEB, headers=login)).status_code
        assert "anna" == backend.view.registry_logins["example.org"].username
        other = {"X-Registry-Auth": encoded('{"username": "ben", "password": "unchecked"}')}
        made = await http.post("/services/create", json=WEB | {"Name": "db"}, headers=other)
        assert "keeps its login for example.org" in made.json()["Warnings"][0]
        assert "anna" == backend.view.registry_logins["example.org"].username


async def test_a_service_gets_a_templated_config_as_a_template(tmp_path):
    spec = {"Name": "motd", "Data": encoded("{{.Task.ID}}"), "Templating": {"Name": "golang"}}
    async with api(tmp_path) as (backend, http):
        key = (await http.post("/configs/create", json=spec)).json()["ID"]
        assert spec | {"Labels": {}} == (await http.get("/configs/motd")).json()["Spec"]
        use = {"File": {"Name": "motd"}, "ConfigID": key, "ConfigName": "motd"}
        user = WEB | {"TaskTemplate": {"ContainerSpec": {"Image": "web", "Configs": [use]}}}
        await http.post("/services/create", json=user)
        files = backend.view.service_named("web").spec.task.files
        assert [True] == [file.is_template for file in files]


@pytest.mark.parametrize("noun", ["Secret", "Config"])
async def test_the_life_of_a_file(tmp_path, noun):
    root, spec = f"/{noun.lower()}s", {"Name": "key", "Data": encoded("open")}
    async with api(tmp_path) as (_, http):
        template = spec | {"Templating": {"Name": "golang"}, "Data": encoded("\n{{ if 1 }}")}
        refused(await http.post(f"{root}/create", json=template), 400, "line 2 of the template")
        template |= {"Templating": {"Name": "jinja"}}
        refused(await http.post(f"{root}/create", json=template), 400, "no template driver")
        huge = spec | {"Data": encoded("x" * 2_048_000)}
        refused(await http.post(f"{root}/create", json=huge), 400, "key has 2048000 bytes; the")
        key = (await http.post(f"{root}/create", json=spec)).json()["ID"]
        refused(await http.post(f"{root}/create", json=spec), 409, "already exists")
        row = (await http.get(f"{root}/{key[:4]}")).json()
        assert (noun == "Config") == ("Data" in row["Spec"])
        path = f"{root}/{key}/update?version={row['Version']['Index']}"
        refused(await http.post(path, json=spec | {"Data": encoded("x")}), 400, "only updates to")
        assert 200 == (await http.post(path, json=spec)).status_code
        assert (
            200 == (await http.post(path, json={"Name": "key", "Labels": {"a": "1"}})).status_code
        )
        refused(await http.post(path, json=spec), 500, "update out of sequence")
        listed = await http.get(root, params={"filters": '{"label": ["a"]}'})
        assert [key] == [item["ID"] for item in listed.json()]
        use = {"File": {"Name": "key"}, f"{noun}ID": key, f"{noun}Name": "key"}
        user = WEB | {"TaskTemplate": {"ContainerSpec": {"Image": "web", f"{noun}s": [use]}}}
        assert 201 == (await http.post("/services/create", json=user)).status_code
        refused(await http.delete(f"{root}/key"), 400, "in use by web")
        await http.delete("/services/web")
        assert 204 == (await http.delete(f"{root}/key")).status_code
        refused(await http.get(f"{root}/{key}"), 404, "not found")


def test_a_file_can_be_removed_while_the_tasks_of_a_removed_service_stop():
    use = FileUse(kind=FileKind.CONFIG, source="motd", target="motd")
    spec, release = service_spec("web", files=(use,)), ReleaseFile(kind=use.kind, name="motd")
    view = then(cluster_of("n1"), PutConfig(name="motd", data=b"hi"), PutService(spec=spec))
    view = with_task(view, "web", 1, "n1", TaskState.RUNNING)
    assert isinstance(apply_command(view, release).outcome.error, Conflict)
    view = then(view, RemoveService(service_id=view.service_ids["web"]), release)
    assert ([], [b"hi"]) == (list(view.configs), [file.data for file in view.kept_files.values()])
