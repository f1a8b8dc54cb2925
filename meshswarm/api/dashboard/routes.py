"""List the routes of the dashboard."""

import asyncio
from pathlib import Path

from starlette.responses import FileResponse, Response
from starlette.routing import Mount
from starlette.staticfiles import StaticFiles
from starlette.types import Scope

from meshswarm.api.dashboard import acting, log_search, pages
from meshswarm.api.dashboard.rendering import HEADERS


class _Files(StaticFiles):
    """Styles and scripts. They need no login, and browsers ask whether their copy is current."""

    async def get_response(self, path: str, scope: Scope) -> Response:
        response = await super().get_response(path, scope)
        if isinstance(response, FileResponse):  # it leaves its file open if it is cancelled
            del response.headers["accept-ranges"]
            content = await asyncio.to_thread(Path(response.path).read_bytes)
            response = Response(content, headers=response.headers)
        response.headers.update(HEADERS | {"Cache-Control": "no-cache"})
        return response


ROUTES = (
    *pages.ROUTES,
    *log_search.ROUTES,
    *acting.ROUTES,
    Mount("/ui/static", _Files(directory=Path(__file__).parent / "static")),
)
