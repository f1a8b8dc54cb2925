"""List the routes of the dashboard."""

from pathlib import Path

from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

from meshswarm.api.access import caller_of
from meshswarm.api.dashboard import acting
from meshswarm.api.dashboard.rendering import HEADERS, compile_templates, page, with_error_page


class _Files(StaticFiles):
    """Styles and scripts. They need no login, and browsers ask whether their copy is current."""

    async def get_response(self, path: str, scope: Scope) -> Response:
        response = await super().get_response(path, scope)
        response.headers.update(HEADERS | {"Cache-Control": "no-cache"})
        return response


async def _front(request: Request) -> Response:
    return page(request, caller_of(request), "base.html")


compile_templates()  # this module loads in a thread

ROUTES = (
    Route("/ui/", with_error_page(_front)),  # sessions count only under /ui, and / leads here
    *acting.ROUTES,
    Mount("/ui/static", _Files(directory=Path(__file__).parent / "static")),
)
