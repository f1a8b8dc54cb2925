"""The steps that make, open and restore backups of the database."""

import re
import shlex
import subprocess

from tools.walk.app import READ_ROWS
from tools.walk.project import Project
from tools.walk.shell import Shell
from tools.walk.sides import NOTHING, Done
from tools.walk.steps import Step
from tools.walk.world import World


class Backups:
    """Remembers the last backup of one life."""

    def __init__(self, world: World, shell: Shell) -> None:
        self.world, self.shell, self.ours = world, shell, shell.ours
        self._saved: str | None = None
        """The rows in the last backup."""
        self._saved_as = ""

    @property
    def project(self) -> Project:
        """Return the project as its folder has it now."""
        return self.ours.project

    def take(self, step: Step) -> Done:
        """Take a step that begins with `backup`."""
        if not self.project.has_named_volume:
            return NOTHING
        if step.kind == "backup run" or (self._saved is None and step.kind != "backup ls"):
            if not self.world.has_backups:
                folder = str(self.world.rig.scratch / "backups")
                # Each restore of PostgreSQL begins a backup, which must not push ours out.
                keep = ["--keep=all"] if self.project.runs_postgres else []
                self.shell.must("backup", "enable", folder, "--schedule=off", "--drill=off", *keep)
                self.world.has_backups = True
            if not any(container.role == "db" for container in self.ours.running()):
                return NOTHING
            self._saved = self.ours.rows
            done = self.shell.must("backup", "run", "--accept-sizes")
            self._saved_as = max(re.findall(r"\d{8}T\d{6}Z", done.stdout), default="")
            return done
        if step.kind == "backup ls":
            return (self.shell.type if self._saved is None else self.shell.must)(
                *step.words_for(self.project.names)
            )
        if self._saved and any(container.role == "db" for container in self.ours.running()):
            return self._use_backup(step, self._saved)
        return NOTHING

    def _use_backup(self, step: Step, saved: str) -> Done:
        """Open, export or restore the last backup. `undo` then brings the replaced data back."""
        db, rows = self.project.names["db"], saved
        if self.project.runs_postgres:  # the cluster also makes backups by itself
            return self._use_archive(step, saved)
        if step.kind == "backup open":
            done = self.shell.must(
                *step.words_for(self.project.names),
                "--",
                "sh",
                "-c",
                "cat /data/rows; rm /data/rows",
            )
            rows = done.stdout
        elif step.has("--to"):
            (file := self.ours.folder / "rows.tar").unlink(missing_ok=True)
            done = self.shell.must("backup", "restore", "data", "--to", file.name)
            rows = subprocess.getoutput(shlex.join(("tar", "-xOf", str(file), "./rows")))
        else:
            done = self.shell.must("backup", "restore", db, *step.words[3:], "--yes")
            if step.kind == "backup undo":
                replaced = re.findall("replaced-[a-z0-9]+", done.stderr)
                done = self.shell.must("backup", "restore", db, *replaced, "--yes")
            elif not done.returncode:
                self.ours.rows = saved
        if rows != saved:
            self.shell.faults.append(f"data: the copy has the rows [{rows}], and not [{saved}]")
        return done

    def _use_archive(self, step: Step, saved: str) -> Done:
        """Restore or open PostgreSQL as it was in the last backup that a step has made."""
        chosen = (self.project.names["db"], "--at", self._saved_as)
        if step.kind == "backup restore" and not step.words[3:]:
            self.ours.rows = saved
            return self.shell.must("backup", "restore", *chosen, "--yes")
        done = self.shell.must("backup", "open", *chosen, "--", "sh", "-c", READ_ROWS)
        if (rows := done.stdout.strip()) != saved:
            self.shell.faults.append(f"data: the copy has the rows [{rows}], and not [{saved}]")
        return done
