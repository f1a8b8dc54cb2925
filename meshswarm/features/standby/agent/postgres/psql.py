"""Ask a running server with its own `psql`, as the superuser that the official image creates."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from meshswarm.agent.runtimes.docker.containers.pipes import CommandPipe
from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent.postgres.containers import Containers, complaint_in
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder
from meshswarm.model.pipe import PipeKind, PipeRequest

ANSWER_S = 10.0
MAX_ANSWER_BYTES = 256 << 10
MAX_LOGIN_BYTES = 4096

_SCRIPT = """
[ -z "$POSTGRES_USER_FILE" ] || POSTGRES_USER=$(cat "$POSTGRES_USER_FILE")
[ -z "$POSTGRES_PASSWORD_FILE" ] || POSTGRES_PASSWORD=$(cat "$POSTGRES_PASSWORD_FILE" 2>&-)
export PGUSER="${POSTGRES_USER:-postgres}" PGPASSWORD="$POSTGRES_PASSWORD" PGCLIENTENCODING=UTF8
unset PGOPTIONS PGSERVICE PGHOSTADDR
exec psql --no-psqlrc --no-password -qAt --set ON_ERROR_STOP=1 "$0"
"""

_FILES = "POSTGRES_USER_FILE", "POSTGRES_PASSWORD_FILE"

_QUIET = """
set search_path = pg_catalog; set synchronous_commit = local; set statement_timeout = 0;
set idle_session_timeout = 0; set default_transaction_read_only = off; set log_statement = none;
set log_min_duration_statement = -1; set log_duration = off; set log_min_messages = fatal;
select 0
"""


class Psql:
    """One session. It is useless after its first error."""

    def __init__(self, pipe: CommandPipe) -> None:
        self._pipe = pipe

    async def ask(self, statements: str, timeout_s: float | None = ANSWER_S) -> Any:
        """Run statements, and return the JSON line that the last prints. Raises `Unavailable`."""
        self._pipe.put(f"{statements};\n".encode())
        output = errors = b""
        try:
            async with asyncio.timeout(timeout_s):
                while not output.endswith(b"\n") and len(output) < MAX_ANSWER_BYTES:
                    if (piece := await self._pipe.read()) is None:
                        why = complaint_in(errors.decode(errors="replace"))
                        raise Unavailable(f"the node cannot ask PostgreSQL: {why}")
                    if piece.stream == "stderr":
                        errors = (errors + piece.data)[-MAX_ANSWER_BYTES:]
                    else:
                        output += piece.data
            return json.loads(output)
        except TimeoutError:
            raise Unavailable(f"PostgreSQL has not answered within {timeout_s:g} s") from None
        except ValueError:
            raise Unavailable(f"PostgreSQL has answered {output[:100]!r}") from None


@asynccontextmanager
async def session(
    containers: Containers,
    container: str,
    data: DataFolder,
    database: str = "postgres",
    *,
    is_sender: bool = False,
) -> AsyncIterator[Psql]:
    """Yield a session with the server of this container and data.

    A WAL sender (`is_sender`) does not count against `max_connections`, or delay a shutdown.
    """
    calls = containers.calls
    if (listener := await calls.run(data.listener)) is None:
        raise Unavailable("PostgreSQL takes no connections")
    target = f"application_name=meshswarm{' replication=database' if is_sender else ''}"
    request = PipeRequest(
        kind=PipeKind.RUN,
        argv=("sh", "-c", _SCRIPT, target),
        has_input=True,
        user="{}:{}".format(*await calls.run(data.owner)),
        variables=(
            f"PGHOST={listener.socket_folder or '127.0.0.1'}",
            f"PGPORT={listener.port}",
            f"PGDATABASE={database}",
            *await _login_from_files(containers, container),
        ),
    )
    async with _started(containers, container, request) as pipe:  # psql ends with its input
        psql = Psql(pipe)
        await psql.ask(_QUIET)
        yield psql


async def _login_from_files(containers: Containers, container: str) -> list[str]:
    """Read the login's files as the entrypoint's user, and return the variables that replace them.

    `psql` runs as the primary of the data, for peer authentication, and may be unable to read them.
    """
    variables: list[str] = []
    try:
        async with asyncio.timeout(ANSWER_S):
            found = await containers.running(container)
            given = dict(x.partition("=")[::2] for x in (found and found["Config"]["Env"]) or ())
            for name in filter(given.get, _FILES):
                if value := await _content(containers, container, given[name]):
                    variables += f"{name}=", f"{name.removesuffix('_FILE')}={value}"
    except TimeoutError:
        raise Unavailable(f"the engine has not shown the login within {ANSWER_S:g} s") from None
    return variables


async def _content(containers: Containers, container: str, path: str) -> str:
    """Return a file's text as a shell reads it; "" if the container's user cannot read it."""
    request = PipeRequest(kind=PipeKind.RUN, argv=("head", "-c", str(MAX_LOGIN_BYTES), path))
    content = b""
    async with _started(containers, container, request) as pipe:
        while len(content) <= MAX_LOGIN_BYTES and (piece := await pipe.read()) is not None:
            content += piece.data if piece.stream == "stdout" else b""
        is_read = await pipe.end() == 0
    return content.decode(errors="replace").replace("\0", "").rstrip("\n") if is_read else ""


@asynccontextmanager
async def _started(
    containers: Containers, container: str, request: PipeRequest
) -> AsyncIterator[CommandPipe]:
    calls, engine = containers.calls, containers.engine
    try:
        async with asyncio.timeout(ANSWER_S):
            made, connection = await calls.run(engine.open_exec, container, request)
    except TimeoutError:
        raise Unavailable(f"the engine has not started psql within {ANSWER_S:g} s") from None
    with CommandPipe(engine, calls, made, connection) as pipe:
        yield pipe
