"""Type the commands of a life, and keep them as a script that repeats it."""

import shlex

from tools.walk.project import FOLDERS, PAGES, Project
from tools.walk.sides import Done, Ours


class Shell:
    """The user's terminal in the project's folder."""

    def __init__(self, ours: Ours) -> None:
        self.ours = ours
        self.script = [f"mkdir -p src site/added {' '.join(FOLDERS)}"]
        """The life so far, as lines of shell."""
        self.faults: list[str] = []
        """The faults of the present step, each as `KIND: DETAIL`."""

    def save(self, project: Project) -> None:
        """Edit the folder."""
        for path, text in self.ours.save(project).items():
            line = f"rm {path}" if text is None else f"echo {shlex.quote(text)} > {path}"
            if text is not None and path in PAGES:
                line += f"; chmod {PAGES[path]:o} {path}; chown {project.owner} {path}"
            self.script.append(line)

    def type(self, *words: str) -> Done:
        """Run a command of meshswarm."""
        self.script.append(shlex.join(("meshswarm", *words)))
        return self.ours.run(*words)

    def must(self, *words: str) -> Done:
        """Run a command whose failure is a fault."""
        if (done := self.type(*words)).returncode:
            self.faults.append(f"failure: {shlex.join(words)}: {done.stderr[-400:]}")
        return done
