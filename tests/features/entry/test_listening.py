"""Held requests leave only for a task that listens, as far as the agent can tell."""

import asyncio
import socket

import pytest

from meshswarm.features.entry.agent.holds import Listening


@pytest.mark.parametrize("has_refused", [True, False])
async def test_silence_means_a_lost_host_only_after_a_refusal(
    has_refused: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def silent(*_: object) -> None:
        raise TimeoutError

    listening = Listening()
    with socket.socket() as task:
        task.bind(("127.0.0.1", 0))
        places = [f"127.0.0.1:{task.getsockname()[1]}"]
        if has_refused:
            assert not await listening.is_heard(places)
        with monkeypatch.context() as patched:
            patched.setattr(asyncio, "open_connection", silent)
            assert await listening.is_heard(places) != has_refused
        task.listen()
        assert await listening.is_heard(places)
