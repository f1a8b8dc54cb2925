"""Run `acme_program`. In its own process it costs a manager neither memory nor time."""

import asyncio
import os
import signal
import sys
from asyncio.subprocess import PIPE
from collections.abc import Mapping
from contextlib import suppress

from attrs import field, frozen

from meshswarm.formats import codec
from meshswarm.model.entry import EntrySettings

ORDER_S = 900.0
"""How long an order may take, with its DNS commands."""

CLEAN_UP_S = 2.0
"""How long an interrupted order has to remove its DNS record."""


@frozen(kw_only=True)
class Order:
    """The input of the program. Without a name and chains, it only makes an account's key."""

    name: str = ""
    settings: EntrySettings = EntrySettings()
    account_key: bytes = field(default=b"", repr=False)
    chains: Mapping[str, str] = field(factory=dict, repr=False)
    """Certificates by name. The program only asks the authority which of them to renew now."""


@frozen(kw_only=True)
class Result:
    """The output of the program: a key with its thumbprint or chain, or else an error."""

    key: bytes = field(default=b"", repr=False)
    thumbprint: str = ""
    chain: str = ""
    not_before_ms: int = 0
    not_after_ms: int = 0
    error: str = ""
    retry_at_ms: int = 0
    to_renew: tuple[str, ...] = ()


async def carry_out(order: Order) -> Result:
    """Carry out an order. Every failure is a result."""
    command = (sys.executable, "-P", "-m", "meshswarm.features.entry.leader.acme_program")
    try:
        process = await asyncio.create_subprocess_exec(
            *command, stdin=PIPE, stdout=PIPE, stderr=PIPE, start_new_session=True
        )
    except OSError as error:
        return Result(error=f"the leader cannot start the order: {error}")
    try:
        async with asyncio.timeout(ORDER_S):
            output, errors = await process.communicate(codec.encode(order))
    except TimeoutError:
        return Result(error=f"the order took longer than {ORDER_S:g} s")
    finally:
        await _end(process)
    if process.returncode:
        last = errors.decode(errors="replace").strip().rpartition("\n")[2]
        return Result(error=f"the order failed with exit code {process.returncode}: {last}")
    return codec.decode(output, Result)


async def _end(process: asyncio.subprocess.Process) -> None:
    for number in (signal.SIGTERM, signal.SIGKILL):
        if process.returncode is None:
            with suppress(ProcessLookupError, TimeoutError):
                os.killpg(process.pid, number)
                async with asyncio.timeout(CLEAN_UP_S):
                    await process.wait()
