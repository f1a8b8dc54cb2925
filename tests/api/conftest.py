"""Keep the answer to a login independent of the machine's load."""

import pytest

from meshswarm.api import credentials
from tests.support.patience import PATIENCE_S


@pytest.fixture(autouse=True)
def _patient_catch_up(monkeypatch):
    monkeypatch.setattr(credentials, "CATCH_UP_TIMEOUT_S", PATIENCE_S)
