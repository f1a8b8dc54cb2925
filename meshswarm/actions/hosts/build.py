"""Pack this very build of meshswarm, and fetch the wheels and bundles that it needs on a host."""

import base64
import hashlib
import io
import os
import re
import sys
import tarfile
import tempfile
import threading
import tomllib
import zipfile
from collections.abc import Callable, Hashable, Iterable, Mapping
from importlib import metadata
from pathlib import Path

from attrs import field, frozen
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

import meshswarm
from meshswarm.actions.hosts.bundles import WITHOUT_INDEX, Bundle, archive_of
from meshswarm.actions.hosts.facts import Facts
from meshswarm.actions.hosts.shell import run_program
from meshswarm.errors import MeshswarmError

PYTHON = "3.15"
"""The version of the Python that hosts get."""

_OLDEST_GLIBC = 5
"""The minor version of glibc in the oldest tag of wheels (PEP 600)."""

Installed = Callable[[str], tuple[str, list[str]] | None]
"""Returns the version and the requirements of a package on this machine, if it is installed."""


@frozen(kw_only=True)
class Build:
    """The files of the package that runs now, and its requirements."""

    version: str
    id: str
    """A digest of the files, and of the versions of the packages that it requires directly.
    Those of the extra `dns` do not count, since a laptop may lack them."""
    files: Mapping[str, bytes] = field(repr=False)
    requires: tuple[str, ...]

    @property
    def name(self) -> str:
        """Return the version with the id."""
        return f"{self.version}-{self.id}"


def this_build() -> Build:
    """Return the build that runs now, whether it is installed or a source tree."""
    package = Path(meshswarm.__file__).parent
    paths = {
        f"meshswarm/{file.relative_to(package).as_posix()}": file
        for file in package.rglob("*")
        if file.is_file() and "__pycache__" not in file.parts
    }
    project = package.parent / "pyproject.toml"
    if (package / "examples").is_dir() or not project.is_file():
        listed = metadata.requires("meshswarm") or []
    else:  # the metadata of an editable installation may be older than the tree
        settings = tomllib.loads(project.read_text(encoding="utf-8"))
        listed = settings["project"]["dependencies"]
        listed += settings["project"]["optional-dependencies"]["dns"]
        added = settings["tool"]["hatch"]["build"]["targets"]["wheel"]["force-include"]
        paths |= {name: package.parent / source for source, name in added.items()}
    listed = [re.sub(r"; *extra == .dns.$", "", line) for line in listed]  # hosts get this extra
    requires = tuple(line for line in listed if "extra ==" not in line)
    files = {name: paths[name].read_bytes() for name in sorted(paths)}
    digest = hashlib.sha256(_record(files).encode())
    direct = sorted(canonicalize_name(Requirement(line).name) for line in requires)
    counted = (name for name in direct if name != "pip" and not name.startswith("octodns"))
    digest.update(repr([(_installed(name) or "-")[0] for name in counted]).encode())
    version = meshswarm.__version__
    return Build(version=version, id=digest.hexdigest()[:10], files=files, requires=requires)


def wheel_of(build: Build) -> tuple[str, bytes]:
    """Return the name and the content of the build's wheel."""
    info = f"meshswarm-{build.version}.dist-info"
    described = ["Metadata-Version: 2.1", "Name: meshswarm", f"Version: {build.version}"]
    described += ["License: Apache-2.0", *(f"Requires-Dist: {line}" for line in build.requires)]
    wheel = ["Wheel-Version: 1.0", "Generator: meshswarm", "Root-Is-Purelib: true"]
    texts = {
        "METADATA": described,
        "WHEEL": [*wheel, f"Build: 0{build.id}", "Tag: py3-none-any"],
        "entry_points.txt": ["[console_scripts]", "meshswarm = meshswarm.cli.main:main"],
    }
    files = dict(build.files)
    files |= {f"{info}/{name}": "\n".join([*lines, ""]).encode() for name, lines in texts.items()}
    files[f"{info}/RECORD"] = f"{_record(files)}{info}/RECORD,,\n".encode()
    content = io.BytesIO()
    with zipfile.ZipFile(content, "w") as archive:
        for name, data in files.items():
            archive.writestr(zipfile.ZipInfo(name), data, zipfile.ZIP_DEFLATED)
    return f"meshswarm-{build.version}-0{build.id}-py3-none-any.whl", content.getvalue()


def _record(files: Mapping[str, bytes]) -> str:
    """Return the lines of a wheel's RECORD for these files."""
    digests = (base64.urlsafe_b64encode(hashlib.sha256(data).digest()) for data in files.values())
    return "".join(
        f"{name},sha256={digest.decode().rstrip('=')},{len(data)}\n"
        for (name, data), digest in zip(files.items(), digests, strict=True)
    )


def _installed(name: str) -> tuple[str, list[str]] | None:
    try:
        found = metadata.distribution(name)
    except metadata.PackageNotFoundError:
        return None
    return found.version, found.requires or []


def needed_on(
    facts: Facts, requires: Iterable[str], *, pin: bool, installed: Installed = _installed
) -> list[str]:
    """Return all requirements on this host, also indirect ones; with `pin`, in the versions that
    this machine has.

    pip would evaluate their markers for this machine, whatever platform it is told to fetch for.
    """
    host = {
        "python_version": PYTHON,
        "python_full_version": f"{PYTHON}.0",
        "os_name": "posix",
        "sys_platform": "linux",
        "platform_system": "Linux",
        "platform_machine": facts.machine,
        "implementation_name": "cpython",
        "platform_python_implementation": "CPython",
    }
    needed, seen = {"pip"}, set()
    waiting = [(line, "") for line in requires]
    while waiting:
        line, extra = waiting.pop()
        requirement = Requirement(line)
        name = canonicalize_name(requirement.name)
        if requirement.marker and not requirement.marker.evaluate({**host, "extra": extra}):
            continue
        present = None if name == "pip" else installed(name)  # an old pip may be a system's own
        needed.add(name + (f"=={present[0]}" if present and pin else str(requirement.specifier)))
        for wanted in {"", *requirement.extras}:
            if present and (name, wanted) not in seen:
                seen.add((name, wanted))
                waiting += [(below, wanted) for below in present[1]]
    return sorted(needed)


def pip_target(facts: Facts) -> list[str]:
    """Return the options with which pip chooses wheels for this host."""
    minors = range(int(facts.glibc.split(".")[1]), _OLDEST_GLIBC - 1, -1)
    tags = [*(f"manylinux_2_{minor}" for minor in minors), "manylinux2014"]
    return [
        *("--only-binary=:all:", "--implementation=cp", f"--python-version={PYTHON}"),
        *(f"--platform={tag}_{facts.machine}" for tag in tags),
    ]


class Archives:
    """The wheels and bundles of a build for each kind of host. They come from `folder` if one is
    named, and otherwise from conda-forge and the package index that pip uses on this machine."""

    def __init__(self, build: Build, folder: Path | None) -> None:
        self.build = build
        self._folder = folder
        self._archives: dict[Hashable, bytes] = {}
        self._fetching = threading.Lock()

    def of_wheels(self, facts: Facts) -> bytes:
        """Return a tar archive with all wheels for this host, those of meshswarm and pip too.

        :raises MeshswarmError: if a wheel cannot be fetched.
        """
        return self._made_once(tuple(pip_target(facts)), lambda: self._archive(facts))

    def of_bundle(self, bundle: Bundle) -> bytes:
        """Return a tar archive with the bundle. Raises the errors of `bundles.archive_of`."""
        return self._made_once(bundle, lambda: archive_of(bundle, self._folder))

    def _made_once(self, key: Hashable, make: Callable[[], bytes]) -> bytes:
        with self._fetching:
            if key not in self._archives:
                self._archives[key] = make()
            return self._archives[key]

    def _archive(self, facts: Facts) -> bytes:
        content = io.BytesIO()
        with tempfile.TemporaryDirectory(prefix="meshswarm-wheels-") as folder:
            self._fetch(facts, folder)
            name, wheel = wheel_of(self.build)
            Path(folder, name).write_bytes(wheel)
            with tarfile.open(fileobj=content, mode="w", format=tarfile.GNU_FORMAT) as archive:
                for name in os.listdir(folder):
                    archive.add(Path(folder, name), name)
        return content.getvalue()

    def _fetch(self, facts: Facts, folder: str) -> None:
        source = ["--no-index", f"--find-links={self._folder}"] if self._folder else []
        pip = [
            sys.executable,
            "-P",
            "-m",
            "pip",
            "--disable-pip-version-check",
            "--no-input",
            "download",
        ]
        needed = needed_on(facts, self.build.requires, pin=self._folder is None)
        done = run_program([*pip, "-q", f"--dest={folder}", *source, *pip_target(facts), *needed])
        if done.code != 0:
            raise MeshswarmError(
                f"cannot get the wheels for Python {PYTHON} on {facts.machine}",
                details=done.last_words,
                hint=WITHOUT_INDEX,
            )
