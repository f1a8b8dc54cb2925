"""Measure the bytes that a backup sends after a change of 1 %, beside plain restic.

The data is random, so it cannot be compressed. Half of it is one file, and half is files of 1 MB.
Both repositories are folders that begin as copies, so they cut files at the same places.

With `--years`, compare the times of a new repository with those of an old one instead.
"""

import argparse
import asyncio
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from random import Random

from meshswarm.features.backup.repository import save_path
from meshswarm.features.backup.restic import Restic
from meshswarm.model.backup import Part, PartKind
from meshswarm.model.backup_messages import Repository
from tools.bench._backup_ages import compare_ages

MB, PAGE = 10**6, 8 << 10

Write = tuple[str, int, int]
"""The name of a file, an offset and a length."""


def changes(half_mb: int) -> dict[str, list[Write]]:
    """Return the writes of each kind of change."""
    count = half_mb // 50
    sizes = {"large": half_mb * MB} | {str(number): MB for number in range(half_mb)}
    pages = [(name, at, PAGE) for name, size in sizes.items() for at in range(0, size - PAGE, PAGE)]
    return {
        "whole files": [(str(number), 0, MB) for number in range(count)],
        "one range": [("large", half_mb * MB // 3, count * MB)],
        "scattered pages": Random(1).sample(pages, count * MB // PAGE),
    }


def write(folder: Path, writes: list[Write]) -> None:
    """Fill the ranges with random bytes."""
    for name, offset, length in writes:
        (folder / name).touch()
        with (folder / name).open("r+b") as file:
            file.seek(offset)
            file.write(os.urandom(length))


def stored_mb(repository: Path) -> float:
    """Return the size of the repository's files."""
    return sum(path.stat().st_size for path in repository.rglob("*") if path.is_file()) / MB


def measure(root: Path, half_mb: int) -> None:
    """Print the growth of both repositories after each change."""
    data, ours, plain = root / "data", root / "ours", root / "plain"
    data.mkdir()
    for number in range(half_mb):
        write(data, [(str(number), 0, MB), ("large", number * MB, MB)])
    restic = Restic(Repository(url=str(ours), password=b"bench"), root / "work")
    part = Part(kind=PartKind.DATA, name="data", node="n1")
    asyncio.run(restic.output("init"))
    asyncio.run(save_path(restic, part, (), data))
    print(f"first backup: {stored_mb(ours):.1f} MB", flush=True)
    shutil.copytree(ours, plain, copy_function=os.link)
    argv = ["restic", f"--repo={plain}", "--no-cache", "--quiet", "backup", "--host=n1", "data"]
    for name, writes in changes(half_mb).items():
        write(data, writes)
        before = stored_mb(ours), stored_mb(plain)
        asyncio.run(save_path(restic, part, (), data))
        subprocess.run(argv, cwd=root, env=os.environ | {"RESTIC_PASSWORD": "bench"}, check=True)
        sent = stored_mb(ours) - before[0], stored_mb(plain) - before[1]
        print(f"{name}: meshswarm {sent[0]:.1f} MB, plain restic {sent[1]:.1f} MB", flush=True)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size-mb", type=int, default=2_000, help="The size of the data.")
    parser.add_argument("--years", type=int, help="The age of the old repository; needs Docker.")
    parser.add_argument("--runs", type=int, default=3, help="The runs of each case of --years.")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as root:
        if options.years:
            compare_ages(Path(root), options.size_mb, options.years, options.runs)
        else:
            measure(Path(root), options.size_mb // 2)


if __name__ == "__main__":
    main()
