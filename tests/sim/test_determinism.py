"""Equal seeds, equal runs: to the last message, in every interpreter."""

import os
import re
import subprocess
import sys

import pytest

from tests.support.seeds import sampled
from tools.sim.run import run

TROUBLE_MS = 10_000
SEED = ("--seed", "4", "--ms", str(TROUBLE_MS))


@pytest.mark.slow
def test_a_seed_repeats_itself_and_no_other() -> None:
    first, again, other = (run(seed, safety_ms=TROUBLE_MS) for seed in (3, 3, 4))
    assert first == again
    assert first.digest != other.digest


@pytest.mark.slow
@pytest.mark.parametrize(
    "world", sampled(["whole", "postgres", "bare", "ideal", "mirrored"], in_ci=2)
)
def test_a_fresh_interpreter_with_other_hashes_repeats_it(world: str) -> None:
    def digest(hash_seed: str) -> str:
        command = [sys.executable, "-m", "tools.sim", "--world", world, *SEED]
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        assert 0 == done.returncode, done.stdout + done.stderr
        found = re.search(r"trace (\w+)", done.stdout)
        assert found is not None, done.stdout
        return found[1]

    assert digest("1") == digest("2")
