"""Write checkouts, and load the stack in their folder `app`."""

from pathlib import PurePosixPath as Link

from meshswarm.actions.git.checkout import load_folder
from tests.support.build_projects import write

__all__ = ["LARGE", "Link", "checkout", "load", "web"]

LARGE = "x" * ((1 << 20) + 1)


def web(more="", top=""):
    return {"app/compose.yml": f"services: {{web: {{image: i, {more}}}}}\n{top}"}


def checkout(root, files):
    write(root, {name: text for name, text in files.items() if isinstance(text, str)})
    for name, target in files.items():
        if isinstance(target, Link):
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).symlink_to(target)
    return root


def load(root, path="app", *, is_named=False, identity=""):
    return load_folder(root, path, "app", is_named=is_named, identity=identity)
