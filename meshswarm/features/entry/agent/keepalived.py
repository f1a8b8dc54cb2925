"""Run keepalived so that it outlives the node's process. All calls block."""

import logging
import os
import re
import signal
import time
from contextlib import suppress
from pathlib import Path

from meshswarm.agent.network import programs
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.agent.network.netserver_client import SCOPED
from meshswarm.agent.runtimes import procfs
from meshswarm.formats.durable_file import replace_file

log = logging.getLogger(__name__)

TRUST_S, TRUST_STEP_S = 30, 10
"""How long keepalived believes that the node serves, and how often the agent renews that. So the
address stays through a restart of the node, but leaves a host whose routes nobody keeps current."""

STOP_S = 3.0
"""How long keepalived may take to release the address and end."""

TAKE_OVER_S = 2.5
"""How long the peers need to take the address from a holder that no longer serves."""

RETRY_S = 5.0
"""The least time between two starts, and between two looks at the log."""

REPAIR_S = 1.0
"""The time between two looks at whether the holder's device still has the address."""

_APPEND = os.O_WRONLY | os.O_CREAT | os.O_APPEND

_CHECK = 'read end <"$FOLDER/serves" && read now rest </proc/uptime && test "${now%.*}" -lt "$end"'

_GUARD = """trap : TERM; "$@"
for device in lo "$DEVICE"; do "$IP" address del "$ADDRESS" dev "$device" 2>/dev/null; done"""
"""Runs keepalived, and then removes the address, which a killed keepalived would leave behind."""

_TURNED_OFF = re.compile(r"Disabling track script.*")
"""keepalived runs on without a check whose program it distrusts, and says so only in its log."""


def shell() -> str:
    """Return the shell for the check. Since 2.3, keepalived refuses a folder that is a link."""
    return f"{os.path.realpath('/bin')}/sh"


class Keepalived:
    """The keepalived of an agent's data directory. A later agent finds and adopts the process."""

    def __init__(self, data_dir: Path) -> None:
        self._directory = Directory(data_dir, "keepalived")
        self.folder = self._directory.path
        self._file = self.folder / "keepalived.conf"
        self._place = self.folder / "place"
        """Has the address and the device for which keepalived was started last."""
        self._retry_at_s, self._failure = 0.0, ""
        self._read_at_s = self._repair_at_s = 0.0
        self._has_repaired = False
        self._end_s: int | None = None

    def keep(self, address: str, device: str, text: str) -> None:
        """Let keepalived run with this configuration.

        :raises OSError: if it cannot start, after an early end until a start has lasted, and while
            it runs without its check.
        """
        noted, place = self._directory.noted(), f"{address}@{device}"
        is_early = time.monotonic() < self._retry_at_s
        if noted is not None and noted[1] == place and noted[0].is_alive:
            lacks_check = not is_early and self._read_log()
            is_stale = lacks_check or self._file.read_text() != text
            if is_stale and (process := self._process(noted[0])):
                if lacks_check:  # only a new complaint shall count
                    os.truncate(self._directory.log, 0)
                replace_file(self._file, text.encode())
                procfs.send(process, signal.SIGHUP)
            self._repair(address, device)
        elif noted is not None and noted[1] == place and is_early:
            self.stop()
            self._failure = f"keepalived has ended soon after its start: see {self._directory.log}"
        else:
            self.stop()
            self._start(address, device, text)
        if self._failure:
            raise OSError(self._failure)

    def _repair(self, address: str, device: str) -> None:
        """Put the address back on the device if this host holds it, and a look is due."""
        if time.monotonic() < self._repair_at_s:
            return
        self._repair_at_s = time.monotonic() + REPAIR_S
        listing = programs.listed("ip", "address", "show", "to", address)
        found = {link["ifname"] for link in listing if "ifname" in link}
        if found == {"lo"}:
            log.info("restores the floating address=%s device=%s", address, device)
            as_keepalived = ("nodad", "preferred_lft", "0") if ":" in address else ()
            programs.run("ip", "address", "replace", address, "dev", device, *as_keepalived)
            self._has_repaired = True
        elif found == {device} and self._has_repaired:  # keepalived was just releasing it
            _delete(address, device)

    def _read_log(self) -> bool:
        """Take the failure from the log if a look is due. Return whether this look found one."""
        if time.monotonic() < self._read_at_s:
            return False
        self._read_at_s, self._failure = time.monotonic() + RETRY_S, ""
        file = self._directory.log
        with suppress(FileNotFoundError):
            if said := _TURNED_OFF.search(file.read_text(errors="replace")):
                self._failure = f"keepalived ignores this node's health ({said[0]}): see {file}"
        self._directory.trim_log()
        return bool(self._failure)

    def _start(self, address: str, device: str, text: str) -> None:
        program, place = programs.find("keepalived"), f"{address}@{device}"
        if program is None:
            raise OSError("keepalived is not installed: `apt install keepalived`")
        self._retry_at_s = time.monotonic() + RETRY_S
        self.vouch(serves=False)
        replace_file(self._file, text.encode())
        replace_file(self._place, place.encode())
        self._directory.note(self._spawn(program, address, device), place)

    def vouch(self, *, serves: bool) -> None:
        """Tell keepalived whether this node can serve. Raises `OSError`."""
        step = int(time.clock_gettime(time.CLOCK_BOOTTIME)) // TRUST_STEP_S + 1
        end_s = step * TRUST_STEP_S + TRUST_S if serves else 0
        if end_s != self._end_s:
            self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            (temporary := self.folder / "serves.new").write_text(f"{end_s}\n")
            temporary.replace(self.folder / "serves")
            self._end_s = end_s

    def retire(self) -> None:
        """Give the peers time to take the address, and then stop. Raises `OSError`."""
        if self._directory.running_release() is not None:
            self.vouch(serves=False)
            time.sleep(TAKE_OVER_S)
        self.stop()

    def stop(self) -> None:
        """End keepalived, and remove its address from the host. Raises `OSError`.

        A keepalived that holds the address tells its peers to take over at once.
        """
        if not self._place.exists():
            return
        if noted := self._directory.noted():
            guard = noted[0]
            if (process := self._process(guard)) and procfs.send(process, signal.SIGTERM):
                procfs.await_end([process, guard], STOP_S)
            procfs.await_end(procfs.kill_session(guard), STOP_S)
            with suppress(ChildProcessError):  # an earlier agent has started it
                os.waitpid(guard.pid, os.WNOHANG)
        address, _, device = self._place.read_text().partition("@")
        _delete(address, "lo")
        _delete(address, device)
        for file in (*self.folder.glob("*.pid"), self._place):
            file.unlink()

    def _process(self, guard: procfs.Mark) -> procfs.Mark | None:
        """Return keepalived's main process; None if it has ended, or has not named itself yet."""
        with suppress(FileNotFoundError, ValueError, ProcessLookupError):
            pid = int((self.folder / "main.pid").read_text())
            return procfs.mark_of(pid) if os.getsid(pid) == guard.pid else None
        return None

    def _spawn(self, program: str, address: str, device: str) -> int:
        command = [*_scope(), "/bin/sh", "-c", _GUARD, "guard", program, "--vrrp", "--dont-fork"]
        command += ["--log-console", "--no-syslog", f"--use-file={self._file}"]
        command += [f"--pid={self.folder}/main.pid", f"--vrrp_pid={self.folder}/vrrp.pid"]
        # Otherwise it claims /run/bfd.pid at its start, which the host's own keepalived may hold.
        if "--no_bfd" in programs.run("/bin/sh", "-c", '"$0" --help 2>&1; true', program):
            command.append("--no_bfd")
        variables = {"CHECK": _CHECK, "FOLDER": str(self.folder), "IP": programs.find("ip") or "ip"}
        pid = os.posix_spawnp(
            "setsid",  # conda's Python lacks the argument of that name
            ["setsid", *command],
            variables | {"ADDRESS": address, "DEVICE": device, "PATH": os.defpath},
            file_actions=[
                (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
                (os.POSIX_SPAWN_OPEN, 1, self._directory.log, _APPEND, 0o600),
                (os.POSIX_SPAWN_DUP2, 1, 2),
            ],
            setsigdef=(signal.SIGHUP, signal.SIGPIPE),
        )
        end_s = time.monotonic() + STOP_S
        while os.getsid(pid) != pid and time.monotonic() < end_s:  # `stop` looks for the session
            time.sleep(0.005)
        return pid


def _delete(address: str, device: str) -> None:
    programs.run("ip", "address", "del", address, "dev", device, fine=(0, 1, 2))  # or it is gone


def _scope() -> tuple[str, ...]:
    """Return the words that give a command a scope of its own, if systemd runs the node."""
    if "NOTIFY_SOCKET" not in os.environ:
        return ()
    words = (*SCOPED, "--description=floating address of a meshswarm node")
    try:
        programs.run(*words, "true")
    except OSError as error:
        log.warning("keepalived starts without a scope of its own: %s", error)
        return ()
    return words
