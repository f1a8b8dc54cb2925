"""Pin the packages of conda-forge that hosts get, or fill a folder for `--wheels`.

python3 tools/run.py pin                # renew meshswarm/actions/hosts/bundles.toml
python3 tools/run.py download FOLDER    # all files for hosts of each kind
"""

import asyncio
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

import rattler
from rattler.package_streaming import download_to_path

from meshswarm.actions.hosts.build import PYTHON, pip_target
from meshswarm.actions.hosts.bundles import CHANNEL, PINS, SUBDIRS, channel_url, pinned
from meshswarm.actions.hosts.facts import Facts
from tools import run

WANTED = {
    ("python", f"python {PYTHON}.* *_cp{PYTHON.replace('.', '')}"): tuple(SUBDIRS),
    ("restic", "restic"): ("x86_64",),
}
"""Each program with its specification, and the machines for which it is pinned."""

LEFT_OUT = {
    *("tk", "libsqlite", "icu", "libstdcxx", "ncurses", "libedit", "readline"),  # unused modules
    *("ld_impl_linux-64", "ld_impl_linux-aarch64", "libgomp", "_openmp_mutex", "python_abi"),
    *("ca-certificates", "tzdata"),  # the host has the authorities, and a wheel the time zones
}

OLDEST_GLIBC = "2.28"
"""That of RHEL 8. The wheels need it too."""

HEAD = """\
# The packages of conda-forge that hosts get, each with its SHA-256. The program comes first.
# `python3 tools/run.py pin` renews this file.
"""


async def pin() -> None:
    """Write the newest packages into the pins."""
    system = [
        rattler.GenericVirtualPackage(
            rattler.PackageName(name), rattler.Version(version), rattler.BuildString("0")
        )
        for name, version in (("__glibc", OLDEST_GLIBC), ("__linux", "4.18"), ("__unix", "0"))
    ]
    tables = [HEAD]
    for (program, specification), machines in WANTED.items():
        for machine in machines:
            subdirs = [rattler.Subdir(name) for name in (SUBDIRS[machine], "noarch")]
            found = await rattler.solve(
                [CHANNEL], [specification], platforms=subdirs, virtual_packages=system
            )
            found.sort(key=lambda record: (record.name.source != program, record.file_name))
            lines = (_pin_of(record) for record in found if record.name.source not in LEFT_OUT)
            tables.append(f"[{program}.{machine}]\n{''.join(lines)}")
    PINS.write_text("\n".join(tables))


def _pin_of(record: rattler.RepoDataRecord) -> str:
    if record.sha256 is None:
        sys.exit(f"{CHANNEL} has no SHA-256 for {record.file_name}")
    return f'"{record.file_name.removesuffix(".conda")}" = "{record.sha256.hex()}"\n'


def download(folder: Path, machines: Iterable[str] = SUBDIRS) -> None:
    """Put the wheels and the bundles' packages for these machines into the folder."""
    for machine in machines:
        target = pip_target(Facts(machine=machine, glibc=OLDEST_GLIBC))
        pip = [sys.executable, "-m", "pip", "download", "--quiet", f"--dest={folder}", *target]
        subprocess.run([*pip, f"--requirement={run.PINS}"], check=True)
        for bundle in (bundle for bundle in pinned().values() if bundle.machine == machine):
            (folder / CHANNEL / bundle.subdir).mkdir(parents=True, exist_ok=True)
            for package, _ in bundle.packages:
                path = f"{bundle.subdir}/{package}.conda"
                url, file = channel_url() + path, folder / CHANNEL / path
                asyncio.run(download_to_path(rattler.Client(), url, file))


if __name__ == "__main__":
    if sys.argv[1:]:
        download(Path(sys.argv[1]))
    else:
        asyncio.run(pin())
