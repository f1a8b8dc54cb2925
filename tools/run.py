#!/usr/bin/env python3
"""Every job of this project, on a bare machine with Python 3.11: `python3 tools/run.py [JOB ...]`.

Makes `.venv` first, with the pinned packages that the job needs: the demo gets only those of
meshswarm itself. A stamp of the pins lets the next run skip that.
Needs nothing but the standard library, and reads on older Pythons far enough to say so.
"""

from __future__ import annotations

import hashlib
import json
import os
import shlex
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import venv
from collections.abc import Callable, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CALLED_IN = Path.cwd()
VENV = ROOT / ".venv"
PYTHON = VENV / "bin" / "python"
PINS = ROOT / "tools" / "requirements.txt"
DEV_PINS = ROOT / "tools" / "dev-requirements.txt"
FUZZ_PINS = ROOT / "tools" / "fuzz-requirements.txt"
STAMP = VENV / "meshswarm-stamp"
DEV_STAMP = VENV / "meshswarm-dev-stamp"
OLDEST_PYTHON = (3, 11)
DEMO_PORTS = {"DEMO_PORT": 8080, "DEMO_SOLVER_PORT": 8090}

SEED_SAMPLE = (
    ("-m", "tools.sim", "--world", "ideal", "--seeds", "1..10"),
    ("-m", "tools.sim", "--seeds", "1..10"),
    ("-m", "tools.sim", "--world", "standby", "--ms", "40000", "--seeds", "1..12"),
)
"""The simulated runs of CI. `sim --minutes N` looks for new seeds."""

ALONE = "docker or chaos or engines or traefik or browser"
"""The tests that need an engine, whole hosts, Traefik or Chromium, and have them for themselves."""

COMPUTING = tuple(
    f"tests/{name}" for name in ("sim", "forecast", "control", "raft", "store", "fuzz")
)
"""The tests that only compute. They take the processor time that the other tests leave."""

QUICK = f"not ({ALONE} or slow or long)"

CORES = os.cpu_count() or 1

SPREAD = ("--dist", "worksteal")
"""Has a test process that is done take tests from the others."""

WITH_ENGINE = ("tools/with_engine.py", PYTHON, "-m", "pytest")

LEFT_OUT = """\
left out: slow tests, and those that need root or a container engine. To run them as CI does:
    sudo python3 tools/run.py test --all"""

LAST_FAILED = ROOT / ".pytest_cache" / "v" / "cache" / "lastfailed"

LAST_FAILED_BESIDE = ROOT / ".pytest_cache" / "beside" / "v" / "cache" / "lastfailed"
"""The same for the tests that run beside the others."""

TESTS_FAILED = 1
"""pytest's exit code if tests failed. An interrupted or crashed run has another one."""

MOST_REPEATED = 3
"""The number of failed tests that run once more, alone. More of them are a fault."""

FAILED: list[str] = []
"""What failed on the way, to be told once more at the very end."""


def main(arguments: Sequence[str]) -> int:
    """The exit code of the job that the first argument names; 2 for an unknown one."""
    name, rest = (arguments[0], arguments[1:]) if arguments else ("demo", ())
    job = JOBS.get(name)
    if job is None:
        print(usage(), file=sys.stderr)
        return 0 if name in ("-h", "--help", "help") else complain(f"no job `{name}`")
    os.chdir(ROOT)
    prepare()
    if job in (demo, install):
        compile_sources("meshswarm")
    else:
        add_dev_packages()
        compile_sources("meshswarm", "tools", "tests")
    signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl-C is for the job; wait for its end
    code = job(rest)
    print("\n".join(FAILED), end="\n" if FAILED else "", file=sys.stderr, flush=True)
    return code


def usage() -> str:
    """The jobs, a line each."""
    lines = [f"  {name:<12}{(job.__doc__ or '').splitlines()[0]}" for name, job in JOBS.items()]
    return "\n".join(["usage: python3 tools/run.py [JOB] [ARG ...]", *lines])


# --- jobs -----------------------------------------------------------------------------------------


def demo(arguments: Sequence[str]) -> int:
    """Three nodes on this host with config/demo/compose.yml deployed (the job without a name)."""
    meshswarm = str(VENV / "bin" / "meshswarm")
    choose_demo_port()
    os.execv(meshswarm, [meshswarm, "dev", "--deploy", "config/demo/compose.yml", *arguments])


def install(arguments: Sequence[str]) -> int:
    """Install this tree on this host, as `meshswarm install` does; `install -h` has the options."""
    meshswarm = str(VENV / "bin" / "meshswarm")
    os.chdir(CALLED_IN)
    os.execv(meshswarm, [meshswarm, "install", *arguments])


def choose_demo_port() -> None:
    """Choose a free port for each of the demo's that is taken, unless the user has set it."""
    chosen: set[int] = set()
    for name, usual in DEMO_PORTS.items():
        free = (port for port in range(usual, 65_536) if port not in chosen and is_free(port))
        given = os.environ.get(name, "")
        port = int(given) if given.isdecimal() else next(free, usual)
        chosen.add(port)
        if not given and port != usual:
            os.environ[name] = str(port)
            advice = f"`export {name}={port}` before you deploy it again"
            print(f"run: port {usual} is taken, so the demo uses {port}; {advice}", file=sys.stderr)


def is_free(port: int) -> bool:
    """Return whether a program could listen on this TCP port of all addresses."""
    has_ipv6 = socket.has_dualstack_ipv6()
    family = socket.AF_INET6 if has_ipv6 else socket.AF_INET
    try:
        socket.create_server(("", port), family=family, dualstack_ipv6=has_ipv6).close()
    except OSError:
        return False
    return True


def test(arguments: Sequence[str]) -> int:
    """Run checks and quick tests; or `--all`, `--long`, `--hosts`, `--vm`, or pytest's words."""
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # or each test process compiles all tests anew
    if list(arguments) == ["--all"]:
        return test_all()
    if list(arguments) == ["--long"]:
        return test_long()
    if arguments and arguments[0] == "--vm":
        return run("-m", "tools.rig.vm", *arguments[1:])
    if arguments and arguments[0] == "--hosts":
        return run("-m", "tools.rig.newest", *arguments[1:])
    if arguments:
        return run("-m", "pytest", *arguments)
    code = worst(check(()), run("-m", "pytest", "-n", str(CORES), *SPREAD, "-m", QUICK))
    print(LEFT_OUT, file=sys.stderr)
    return code


def test_all() -> int:
    """Run everything that CI demands. No test may be skipped for want of an engine or of root."""
    os.environ["CI"] = "true"
    LAST_FAILED.unlink(missing_ok=True)
    LAST_FAILED_BESIDE.unlink(missing_ok=True)
    here = ("-m", f"not ({ALONE} or long)")
    own_cache = ("-o", f"cache_dir={LAST_FAILED_BESIDE.parents[2]}")
    computing = begin(
        ("-m", "pytest", "-n", str(CORES), *SPREAD, *own_cache, *here, *COMPUTING), *SEED_SAMPLE
    )
    checked = check(())
    # One process more than cores: the slow tests mostly wait.
    processes = ("-n", str(CORES + 1))
    others = (f"--ignore={folder}" for folder in COMPUTING)
    most = run_part(("-m", "pytest"), *processes, *SPREAD, *others, *here)
    by_hosts = ("-n", "3", "--dist", "loadscope")  # see `ByHosts` in tests/conftest.py
    alone = run_part(WITH_ENGINE, *by_hosts, "-m", f"({ALONE}) and not long")
    computed = computing()
    return worst(checked, most(), alone(), computed, name_failed_tests())


def test_long() -> int:
    """Run the soaks, one after the other: all seeds, more examples, chaos, and 50,000 tasks."""
    os.environ["CI"] = "true"
    examples = ("--hypothesis-profile", "long", "-m", "long or hypothesis")
    return worst(
        run(*WITH_ENGINE, "-n", str(CORES), *SPREAD, *examples),
        sim(("--world", "ideal", "--seeds", "1..100")),
        sim(("--seeds", "1..120")),
        sim(("--world", "standby", "--ms", "40000", "--seeds", "1..1000")),
        chaos(("--minutes", "10")),
        bench(("many_tasks", "--only", "placed", "--size", "50000")),
    )


def check(arguments: Sequence[str]) -> int:
    """Format, lint, types and layering; all four, whatever the first one finds."""
    refuse_arguments("check", arguments)
    return worst(
        run("-m", "ruff", "format", "--check", "--quiet", "--diff"),
        run("-m", "ruff", "check", "--quiet"),
        run("-m", "mypy"),
        run(VENV / "bin" / "lint-imports"),
    )


def fix(arguments: Sequence[str]) -> int:
    """Format the code, and mend what the linter can mend by itself."""
    refuse_arguments("fix", arguments)
    return worst(run("-m", "ruff", "check", "--fix", "--quiet"), run("-m", "ruff", "format"))


def references(arguments: Sequence[str]) -> int:
    """Write the references of the manual anew, from the code."""
    refuse_arguments("references", arguments)
    return run("-m", "tools.references")


def picture(arguments: Sequence[str]) -> int:
    """Draw the README's picture anew: the demo in a terminal."""
    refuse_arguments("picture", arguments)
    choose_demo_port()
    return run("-m", "tools.picture")


def screenshots(arguments: Sequence[str]) -> int:
    """Draw all pages of the dashboard into build/screenshots, and renew those of the manual."""
    refuse_arguments("screenshots", arguments)
    folder = ROOT / "build" / "screenshots"
    os.environ |= {"SCREENSHOTS": str(folder), "CI": "true"}  # without Chromium, fail
    code = run("-m", "pytest", "-q", "-m", "browser", "tests/api/dashboard")
    for name in ("overview", "hosts") if code == 0 else ():
        picture = (folder / f"{name}-manual.png").read_bytes()
        (ROOT / "meshswarm" / "docs" / f"dashboard-{name}.png").write_bytes(picture)
    return code


def bench(arguments: Sequence[str]) -> int:
    """Run tools/bench/NAME.py; without a name, list them."""
    folder = ROOT / "tools" / "bench"
    names = sorted(path.stem for path in folder.glob("[!_]*.py") if path.stem != "lab")
    if not arguments:
        print("\n".join(names) or "no benchmarks yet", file=sys.stderr)
        return 0
    if arguments[0] not in names:
        return complain(f"no benchmark `{arguments[0]}`; there are: {', '.join(names) or 'none'}")
    return run("-m", f"tools.bench.{arguments[0]}", *arguments[1:])


def sim(arguments: Sequence[str]) -> int:
    """Clusters in a deterministic world: `sim --minutes N` looks for new ways to break one."""
    if "--jobs" not in arguments and "--seed" not in arguments:
        arguments = (*arguments, "--jobs", str(os.cpu_count() or 1))
    return run("-m", "tools.sim", *arguments)


def chaos(arguments: Sequence[str]) -> int:
    """A real cluster through kills, pauses, cuts, full disks: `chaos --minutes 10`."""
    return run("-m", "tools.chaos", *arguments)


def fuzz(arguments: Sequence[str]) -> int:
    """Feed garbage to what reads bytes: `fuzz TARGET --seconds N`; `fuzz -h` lists the targets."""
    probe = [str(PYTHON), "-c", "import atheris"]
    if subprocess.run(probe, check=False, capture_output=True).returncode != 0:
        pip_install("--requirement", str(FUZZ_PINS))
    return run("-m", "tools.fuzz", *(arguments or ("-h",)))


JOBS: dict[str, Callable[[Sequence[str]], int]] = {
    job.__name__: job
    for job in (
        demo,
        install,
        test,
        check,
        fix,
        references,
        picture,
        screenshots,
        bench,
        sim,
        chaos,
        fuzz,
    )
}


# --- running --------------------------------------------------------------------------------------


def run(*arguments: str | Path) -> int:
    """The exit code of `.venv`'s Python with these arguments; says what runs."""
    command = [str(part) for part in (PYTHON, *arguments)]
    shown = shlex.join(str(part) for part in arguments).replace(f"{ROOT}/", "")
    print(f"run: python {shown}", file=sys.stderr, flush=True)
    code = subprocess.run(command, check=False).returncode
    if code == -signal.SIGINT:
        sys.exit(130)
    if code != 0:
        FAILED.append(f"run: exit code {code} from python {shown}")
    return code


def begin(*commands: Sequence[str]) -> Callable[[], int]:
    """As `run`, one after the other, beside what follows and with the least priority. Call what it
    gives to await the end, see the output and have the first exit code that is not 0, if any."""
    codes: list[int] = []
    out = tempfile.TemporaryFile("w+")  # noqa: SIM115 - it is closed with the process

    def run_all() -> None:
        for arguments in commands:
            print(f"run: python {shlex.join(arguments)}", file=out, flush=True)
            command = ["nice", "-n", "19", str(PYTHON), *arguments]
            code = subprocess.run(command, check=False, stdout=out, stderr=subprocess.STDOUT)
            codes.append(code.returncode)
            if codes[-1] != 0:
                FAILED.append(f"run: exit code {codes[-1]} from python {shlex.join(arguments)}")

    thread = threading.Thread(target=run_all, name="beside")
    thread.start()

    def end() -> int:
        thread.join()
        out.seek(0)
        print(out.read(), file=sys.stderr)
        return worst(*codes)

    return end


def run_part(pytest: Sequence[str | Path], *arguments: str) -> Callable[[], int]:
    """Run a part of the tests. Call what it returns when nothing else runs: it runs a few failed
    tests once more, and returns the exit code. So a busy machine is told from a fault."""
    before = failed_tests()
    code = run(*pytest, *arguments)
    failed = sorted(failed_tests() - before)
    are_tests = all("::" in test for test in failed)  # not files that could not be collected

    def end() -> int:
        if code != TESTS_FAILED or not are_tests or not 1 <= len(failed) <= MOST_REPEATED:
            return code
        if run(*pytest, *failed) != 0:
            return code
        FAILED[:] = [line for line in FAILED if line != first]
        FAILED.extend(f"run: failed first, passed alone: {test}" for test in failed)
        return 0

    first = FAILED[-1] if code != 0 else ""
    return end


def failed_tests(remembered: Path | None = None) -> set[str]:
    """Return the tests that failed when they last ran, as pytest remembers them."""
    file = remembered or LAST_FAILED
    return set(json.loads(file.read_text())) if file.exists() else set()


def name_failed_tests() -> int:
    """Have the tests that failed named at the very end, where nothing scrolls them away."""
    failed = failed_tests() | failed_tests(LAST_FAILED_BESIDE)
    FAILED.extend(f"run: failed {test}" for test in sorted(failed))
    return 0


def worst(*codes: int) -> int:
    """The first exit code that is not 0, if any."""
    return next((code for code in codes if code != 0), 0)


def refuse_arguments(job: str, arguments: Sequence[str]) -> None:
    """End with exit code 2 if the job was given arguments that it does not take."""
    if arguments:
        sys.exit(complain(f"`{job}` takes no arguments, not {shlex.join(arguments)}"))


def complain(message: str, hint: str = "") -> int:
    """Say what is wrong and what helps; returns exit code 2."""
    print(f"error: {message}", file=sys.stderr)
    if hint:
        print(f"hint: {hint}", file=sys.stderr)
    return 2


# --- the environment ------------------------------------------------------------------------------


def prepare() -> None:
    """Make `.venv` with this tree and the packages that it runs on, unless the stamp fits."""
    if sys.version_info < OLDEST_PYTHON:
        present, wanted = (".".join(map(str, v)) for v in (sys.version_info[:2], OLDEST_PYTHON))
        sys.exit(complain(f"this is Python {present}", f"run it with Python {wanted} or newer"))
    stamp = stamp_of(PINS, ROOT / "pyproject.toml")
    if PYTHON.exists() and STAMP.exists() and STAMP.read_text() == stamp:
        return
    print("run: preparing .venv (once; a minute on a slow line)", file=sys.stderr, flush=True)
    if not PYTHON.exists():
        make_venv()
    pip_install("--requirement", str(PINS))
    pip_install("--no-deps", "--no-build-isolation", "--editable", str(ROOT))
    STAMP.write_text(stamp)


def add_dev_packages() -> None:
    """Install the packages for tests, checks and benchmarks, unless their stamp fits."""
    stamp = stamp_of(PINS, DEV_PINS)
    if DEV_STAMP.exists() and DEV_STAMP.read_text() == stamp:
        return
    print("run: adding the tools for tests and checks to .venv (once)", file=sys.stderr, flush=True)
    pip_install("--requirement", str(DEV_PINS), "--constraint", str(PINS))
    DEV_STAMP.write_text(stamp)


def stamp_of(*files: Path) -> str:
    """Return a digest of the contents of these files."""
    return hashlib.sha256(b"".join(file.read_bytes() for file in files)).hexdigest()


def compile_sources(*folders: str) -> None:
    """Compile what is new in this tree, as pip does with what it installs: else every process does
    that for itself where Python was told to leave no files behind (PYTHONDONTWRITEBYTECODE)."""
    command = [str(PYTHON), "-m", "compileall", "-qq", *folders]
    subprocess.run(command, check=False)  # what cannot be compiled, the job will tell of


def make_venv() -> None:
    """A fresh `.venv`, in place of what a vanished Python may have left there."""
    try:
        venv.create(VENV, clear=True, with_pip=True)
    except (OSError, subprocess.CalledProcessError) as error:
        help_ = "on Debian: `apt-get install python3-venv`, then run this again"
        sys.exit(complain(f"cannot make {VENV}: {error}", help_))


def pip_install(*arguments: str) -> None:
    """Have pip install these; ends the program with pip's own words where it cannot."""
    pip = [str(PYTHON), "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
    if subprocess.run([*pip, *arguments], check=False).returncode != 0:
        help_ = "pip said why above; with the package index out of reach, try again later"
        sys.exit(complain(f"pip could not install {shlex.join(arguments)}", help_))


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        print("interrupted; run it again to go on", file=sys.stderr)
        sys.exit(130)
