"""Run the task's end of a pipe beside a plain process: a separate program, as the task's user.

It is run as `python -I -S exec_helper.py FD`; the descriptor has the request as JSON. The program
joins the task's cgroups, changes user and directory, and then becomes the command, or creates or
unpacks an archive. Errors go to stderr, and the exit codes are those of a shell. It uses only the
standard library.
"""

import fcntl
import json
import os
import sys
import termios
lazy from typing import Any

sys.path.append(__file__.rsplit("/", 5)[0])  # `-I` leaves us only the standard library

from meshswarm.agent.runtimes.process.launch_steps import become, execute, find

NOT_EXECUTABLE, NOT_FOUND = 126, 127


def main(descriptor: int) -> int:
    """Carry out the request, and return the exit code.

    A command replaces this process, so the function returns only if the command cannot start.
    """
    with open(descriptor, encoding="utf-8") as file:
        request = json.load(file)
    if request["has_terminal"]:
        fcntl.ioctl(0, termios.TIOCSCTTY, 0)
    try:
        if request["kind"] != "run":
            # Import before changing to a user who may be unable to read the modules.
            import meshswarm.formats.copied_files  # noqa: F401
        become(request["launch"])
        os.chdir(request["launch"]["working_dir"])
        match request["kind"]:
            case "run":
                run(request["launch"])
            case "stat":
                stat(request["path"])
            case "read":
                read(request["path"])
            case "write":
                write(request["path"])
    except OSError as error:
        what = "" if error.filename is None else f": {os.fsdecode(error.filename)}"
        print(f"{error.strerror or error}{what}", file=sys.stderr)
        return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
    return 0


def run(launch: dict[str, Any]) -> None:
    """Become the command."""
    environment = launch["environment"]
    command = find(launch["argv"][0], environment.get("PATH", os.defpath))
    execute(launch["argv"], command, environment)


def stat(path: str) -> None:
    """Print the type of the path, if it exists."""
    if os.path.lexists(path):
        print("directory" if os.path.isdir(path) else "file", end="")


def read(path: str) -> None:
    """Write an archive of the path to stdout."""
    import tarfile

    os.lstat(path)
    root = os.path.basename(os.path.abspath(path)) or "."
    with tarfile.open(fileobj=sys.stdout.buffer, mode="w|") as archive:
        archive.add(path, arcname=root)


def write(path: str) -> None:
    """Unpack the archive from stdin."""
    import tarfile
    from pathlib import Path

    from meshswarm.formats.copied_files import extract

    if not os.path.isdir(path):
        raise NotADirectoryError(20, "not a directory", path)
    try:
        with tarfile.open(fileobj=sys.stdin.buffer, mode="r|") as archive:
            for member in archive:
                if not extract(archive, member, Path(path)):
                    print(f"{member.name} is a device, and is left out", file=sys.stderr)
    except tarfile.TarError as error:
        raise OSError(f"not an archive that can be unpacked: {error}") from error


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1])))
