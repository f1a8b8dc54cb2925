"""A child of the manager judges the stacks, and an open page gets the verdicts."""

from contextlib import aclosing

import pytest
from attrs import evolve

from meshswarm.api import app
from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.api.dashboard.drawing import Kind, Subject
from meshswarm.api.dashboard.live import Dashboard
from meshswarm.model.access import Access
from meshswarm.model.stack import StackSpec
from meshswarm.store.commands import PutStack
from tests.api.dashboard.test_live import next_with
from tests.support.builders import service_spec
from tests.support.http_api import on_socket, serving
from tests.support.managers import managers


@pytest.mark.slow
async def test_an_open_page_gets_the_verdict_of_a_new_stack(tmp_path, monkeypatch):
    async with managers(tmp_path, count=1) as cluster, serving(cluster.members[0]) as backend:
        dashboard = Dashboard(backend)
        monkeypatch.setattr(app, "Dashboard", lambda _: dashboard)
        page = Subject(kind=Kind.STACK, access=Access(), name="shop")
        async with on_socket(backend) as http, aclosing(dashboard.events(page)) as events:
            await http.get("/healthz")
            await next_with(events, "There is no stack")
            spec = StackSpec(name="shop", services=(evolve(service_spec("web"), stack="shop"),))
            await backend.client_of(LOCAL_ADMIN).propose(PutStack(spec=spec))
            assert "no task of web works" in await next_with(events, "shop does not survive")
