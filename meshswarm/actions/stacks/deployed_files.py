"""Remember which Compose file this user deployed as which stack.

Stacks are named after folders, and two projects may have folders of the same name. Their services
may have the same names as well, such as `app` and `db`. Then the second project would replace the
first one, and run on its data.
"""

import contextlib
from pathlib import Path

from meshswarm.actions.user_folders import notes_in, put_note, state_home
from meshswarm.compose.default_names import normalised
from meshswarm.errors import Conflict
from meshswarm.model.stack import Stack, StackSpec
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.stacks.changes import removed_by
lazy from meshswarm.client import Client
lazy from meshswarm.compose.project import Project


async def check_project(client: Client, spec: StackSpec, project: Project) -> None:
    """Raise `Conflict` if this stack runs another project of this user, which still exists."""
    if (stack := (await client.read(Table.STACKS)).stacks.get(spec.name)) is None:
        return
    try:
        refuse_other_project(_record(), stack, project)
    except Conflict:
        # If the projects have no service in common, that refusal names the services of both.
        removed_by(await client.read(Table.SERVICES, Table.JOBS, Table.RUNS), spec)
        raise


def note_project(view: View, name: str, project: Project) -> None:
    """Note that this stack was deployed from the project's file."""
    if (stack := view.stacks.get(name)) is not None:
        remember(_record(), stack, project)


def deployed_from(view: View, name: str) -> Path | None:
    """Return the folder from which this user last deployed the stack, if its file still exists.

    A removed stack counts too, because its volumes stay.
    """
    known = notes_in(_record())
    if (stack := view.stacks.get(name)) is not None:
        file = known.get(_key(stack))
    else:
        file = next((known[key] for key in reversed(known) if key.startswith(f"{name} ")), None)
    return Path(file).parent if file is not None and Path(file).is_file() else None


def _record() -> Path:
    return state_home() / "deployed-files.json"


def refuse_other_project(record: Path, stack: Stack, project: Project) -> None:
    """Raise `Conflict` if the stack runs another existing project of this user.

    This concerns only stacks that are named after their folder, since two folders can have the same
    name by accident. A name in the file or after `-p` was chosen on purpose.
    """
    before = notes_in(record).get(_key(stack))
    now = project.files[0].path
    is_from_folder = project.name is None and normalised(Path(now).parent.name) == stack.name
    if before is None or not is_from_folder or Path(before).parent == Path(now).parent:
        return
    if Path(before).is_file():
        raise Conflict(
            f"stack {stack.name} runs another project, whose folder has the same name",
            details=[f"it runs {before}", f"this is {now}"],
            hint="deploy it beside that one with -p NAME, or in its place with --replace",
        )


def remember(record: Path, stack: Stack, project: Project) -> None:
    """Note that the stack was deployed from this project's file."""
    # Without a home directory, as in many CI jobs, only the check for other projects is missing.
    with contextlib.suppress(OSError):
        put_note(record, _key(stack), project.files[0].path)


def _key(stack: Stack) -> str:
    """Return a key that differs for stacks of the same name in other clusters."""
    return f"{stack.name} {stack.created_at_ms}"
