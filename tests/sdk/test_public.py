"""The names that `import meshswarm` offers."""

import inspect
import subprocess
import sys

import meshswarm
from meshswarm.cli.manual import read_pages
from meshswarm.sdk import public


def test_the_import_loads_no_client():
    script = "import sys, meshswarm; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", script], text=True).split()
    heavy = ("meshswarm.", "asyncio", "attr")
    assert [] == [name for name in loaded if name.startswith(heavy)]


def test_programs_and_type_checkers_see_the_same_names():
    assert public.__all__ == meshswarm.__all__
    assert not hasattr(meshswarm, "nosuch")


def test_each_method_also_blocks_and_is_in_the_manual_with_its_arguments():
    lines = read_pages()["python"].splitlines()
    for name, method in inspect.getmembers(meshswarm.AsyncCluster, inspect.isfunction):
        if not name.startswith("_"):
            assert method is getattr(meshswarm.Cluster, name).__wrapped__
            (row,) = [line for line in lines if line.startswith(f"| `{name}(")]
            arguments = inspect.signature(method).parameters.keys() - {"self", "wait_s"}
            assert [] == [argument for argument in arguments if argument not in row]
