"""Start processes for the agent: a small process that forks itself, in a few milliseconds each
time.

It is run as `python -I -S fork_server.py SOCKET DESCRIPTORS HAS_SCOPE`: a socket for requests, the
number of files that a task may open, and 1 if the server is alone in its cgroup. It first sends
that cgroup's path, or `-`. Each request is a JSON object with the descriptors `GIVEN`.

For each request the server forks a *keeper*, which leads its own session, runs the command and
writes down how it ended. So the exit code is known even if the agent was away. A keeper costs about
0.3 MB. The server ends with the agent; keepers stay.

A manager's process is large and has threads, so it must not fork itself: that would copy its page
tables and hold up its event loop. This program uses only the standard library.
"""

import array
import contextlib
import gc
import json
import os
import resource
import select
import signal
import socket
import sys

sys.path.append(__file__.rsplit("/", 5)[0])  # `-I` leaves us only the standard library

lazy from collections.abc import Mapping

from meshswarm.agent.runtimes.process.launch_steps import become, execute, find
from meshswarm.formats.linux_calls import pidfd_open

GIVEN = ("launch", "life", "stdout", "stderr", "begun")
"""The descriptors of a request: what to execute, where to write events, both outputs, and a pipe.

The pipe gets a byte when the server has read the request, and is closed once the command is
executed or cannot be."""

MAX_REQUEST = 4096
"""How many bytes a request has at most."""

NOT_STARTED = 127
"""The exit code of a command that could not be executed, as in a shell."""

IGNORED = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGALRM,
    signal.SIGUSR1,
    signal.SIGUSR2,
)
"""Signals that the keeper ignores. Sent to the whole process group, they end only the command."""


def main(connection: int, descriptors: int, has_scope: bool) -> int:
    """Serve until the agent closes the socket."""
    scope = enter_leaf() if has_scope else "-"
    if os.fork():
        return 0  # the server gets no parent that would have to wait for its end
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(descriptors, hard), hard))
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # the same for its keepers
    os.set_inheritable(connection, False)
    show_as("meshswarm:fork-server")
    gc.disable()
    gc.freeze()  # the collector would write to memory pages that keepers share
    with socket.socket(fileno=connection) as requests:
        requests.send(scope.encode())
        while True:
            # `recv_fds` ignores this flag, and without it the command would inherit the
            # descriptors.
            message, received, _, _ = requests.recvmsg(
                MAX_REQUEST, socket.CMSG_LEN(4 * len(GIVEN)), socket.MSG_CMSG_CLOEXEC
            )
            if not message:
                return 0
            given = array.array("i", received[0][2])
            serve(connection, message, dict(zip(GIVEN, given, strict=True)))
            for descriptor in given:
                os.close(descriptor)


def enter_leaf() -> str:
    """Move this process, and so all keepers, to a cgroup below the present one; return the present
    one.

    Only a cgroup without processes can limit those below it (kernel, cgroup-v2.rst, "No Internal
    Process Constraint").
    """
    with open("/proc/self/cgroup", encoding="utf-8") as file:
        (path,) = (line.rstrip("\n")[3:] for line in file if line.startswith("0::"))
    scope = f"/sys/fs/cgroup{path}"
    os.mkdir(f"{scope}/keepers")
    with open(f"{scope}/keepers/cgroup.procs", "w", encoding="ascii") as procs:
        procs.write("0")
    return scope


def serve(connection: int, message: bytes, given: Mapping[str, int]) -> None:
    """Fork the keeper of a command."""
    os.write(given["begun"], b".")
    try:
        if os.fork():
            return
    except OSError as error:
        note(given["life"], f"failed start_failed cannot fork: {error.strerror}")
        return
    try:
        os.close(connection)  # otherwise the agent would not notice the end of the server
        keep(json.loads(message), given)
    finally:
        os._exit(0)


def keep(request: Mapping[str, object], given: Mapping[str, int]) -> None:
    """Run the command in its own session, and write down how it ended.

    A command on a leash ends when the reader of its events is gone, together with everything that
    it started.
    """
    os.setsid()
    show_as(f"meshswarm:{request['name']}")
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number in IGNORED:  # with handlers, since the command does not inherit those
        signal.signal(number, lambda number, frame: None)
    nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    life = given["life"]
    note(life, f"keeper {mark(os.getpid())}")
    command = os.fork()
    if command == 0:
        try:
            begin(given, nothing)
        finally:
            os._exit(NOT_STARTED)
    for descriptor in (0, 1, 2):
        os.dup2(nothing, descriptor)
    for name in ("launch", "stdout", "stderr", "begun"):
        os.close(given[name])
    if request["on_leash"]:
        await_end(command, life)
    killed_before = oom_kills()
    _, status = os.waitpid(command, 0)
    code = os.waitstatus_to_exitcode(status)
    if not request["on_leash"] and killed_before is not None and oom_kills() == killed_before:
        note(life, "enough_memory")
    with contextlib.suppress(BrokenPipeError):  # the reader of a command on a leash is gone
        note(life, f"exit {code if code >= 0 else 128 - code}")
    if request["on_leash"]:
        os.killpg(0, signal.SIGKILL)  # what the command left behind, and this process


def oom_kills() -> int | None:
    """Return how many processes the kernel has killed since the boot because memory ran out; None
    if it does not say so."""
    with contextlib.suppress(OSError), open("/proc/vmstat", encoding="ascii") as file:
        return next((int(line.split()[1]) for line in file if line.startswith("oom_kill ")), None)
    return None


def await_end(command: int, life: int) -> None:
    """Wait until the command ends; kill its process group if the reader of its events is gone."""
    poll = select.poll()
    poll.register(pidfd_open(command), select.POLLIN)
    poll.register(life, 0)  # reports when the other end is closed
    if any(descriptor == life for descriptor, _ in poll.poll()):
        os.killpg(0, signal.SIGKILL)


def begin(given: Mapping[str, int], nothing: int) -> None:
    """Become the command; return only if that failed, after noting why."""
    life = given["life"]
    reason, prefix = "start_failed", ""
    try:
        for number, descriptor in enumerate((nothing, given["stdout"], given["stderr"])):
            os.dup2(descriptor, number)
        with open(given["launch"], encoding="utf-8") as file:
            launch = json.load(file)
        become(launch)
        prefix = "working directory: "
        os.chdir(launch["working_dir"])
        prefix = ""
        environment = launch["environment"]
        reason = "command_not_found"
        command = find(launch["argv"][0], environment.get("PATH", os.defpath))
        reason = "start_failed"
        note(life, f"task {mark(os.getpid())}")
        execute(launch["argv"], command, environment)
    except OSError as error:
        what = f" {error.filename!r}" if error.filename else ""
        note(life, f"failed {reason} {prefix}{error.strerror}{what}")


def mark(pid: int) -> str:
    """Return the process as `PID START`.

    START is field 22 of its stat file. Process ids are reused, this pair is not.
    """
    with open(f"/proc/{pid}/stat", encoding="utf-8", errors="replace") as file:
        return f"{pid} {file.read().rpartition(')')[2].split()[19]}"


def note(life: int, line: str) -> None:
    """Append one event in a single write."""
    os.write(life, (" ".join(line.split()) + "\n").encode())


def show_as(title: str) -> None:
    """Show this title in `ps` instead of the command line, as far as it fits."""
    with open("/proc/self/stat", encoding="utf-8", errors="replace") as file:
        fields = file.read().rpartition(")")[2].split()
    begin, end = int(fields[45]), int(fields[46])
    text = title.encode()[: end - begin - 1]
    try:
        with open("/proc/self/mem", "r+b", buffering=0) as memory:
            memory.seek(begin)
            memory.write(text.ljust(end - begin, b"\0"))
        with open("/proc/self/comm", "wb", buffering=0) as name:
            name.write(text[:15])
    except OSError as error:
        os.write(2, f"cannot be shown as {title}: {error}\n".encode())


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]), int(sys.argv[2]), sys.argv[3] == "1"))
