"""Keep the outcomes of the release gate: a folder for each source tree, a file for each part.

The folders are in the user's cache, so a new clone with the same files has the same outcomes.
"""

import hashlib
import json
import os
import shutil
import subprocess
import sys
from dataclasses import asdict, dataclass
from pathlib import Path

from tools.rig import debian
from tools.suite import release
from tools.suite.parts import Result

FOLDER = debian.CACHE.with_name("release")
KEPT_TREES = 50


def tree_of(root: Path) -> str:
    """Return a digest of all files that git does not ignore, whether committed or not."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    digest = hashlib.sha256()
    for name in sorted(set(subprocess.check_output(listing, cwd=root).split(b"\0"))):
        if (file := root / os.fsdecode(name)).is_file():
            is_program = bool(file.stat().st_mode & 0o100)
            digest.update(
                name + bytes([0, is_program]) + hashlib.sha256(file.read_bytes()).digest()
            )
    return digest.hexdigest()[:12]


@dataclass(frozen=True)
class Ledger:
    """The outcomes on the source tree in `root`, as long as its digest is `tree`."""

    root: Path
    tree: str

    def outcomes(self) -> release.Outcomes:
        """Return the outcome of each part that has run on this tree."""
        files = (FOLDER / self.tree).glob("*.json")
        return {file.stem: release.Outcome(**json.loads(file.read_text())) for file in files}

    def add(self, result: Result) -> None:
        """Keep the outcome of a part that has just ended, and forget the oldest trees."""
        name = result.part.name
        if tree_of(self.root) != self.tree:
            print(f"run: the source tree has changed, so {name} does not count", file=sys.stderr)
            return
        outcome = release.after(self.outcomes().get(name), result.code, result.wall_s)
        (folder := FOLDER / self.tree).mkdir(parents=True, exist_ok=True)
        (new := folder / f"{name}.new").write_text(json.dumps(asdict(outcome)))
        new.replace(new.with_suffix(".json"))
        for old in sorted(FOLDER.iterdir(), key=os.path.getmtime)[:-KEPT_TREES]:
            shutil.rmtree(old)
