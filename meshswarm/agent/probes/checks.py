"""Carry out single checks: an HTTP request or a connection, limited in time and bytes."""

import asyncio
import os
import ssl

from attrs import frozen

from meshswarm.model.probe import HttpCheck

MAX_LINE = 8 * 1024
"""How many bytes of a status line are read."""


@frozen
class CheckResult:
    """The result of a check, with the task's answer."""

    is_well: bool
    output: str


async def get(check: HttpCheck, host: str, port: int, timeout_s: float) -> CheckResult:
    """Send a GET request. The body is not read, and redirects are not followed."""
    try:
        async with asyncio.timeout(timeout_s):
            line = await _status_line(check, host, port)
    except TimeoutError:
        return CheckResult(False, f"no answer from {host}:{port} within {timeout_s:g} s")
    except (OSError, asyncio.LimitOverrunError, ValueError) as error:
        return CheckResult(False, f"{host}:{port}: {_words(error)}")
    version, _, rest = line.partition(b" ")
    code = rest[:3]
    if not version.startswith(b"HTTP/") or not code.isdigit():
        return CheckResult(False, f"{host}:{port} does not answer in HTTP: {line[:40]!r}")
    is_well = check.status_low <= int(code) <= check.status_high
    return CheckResult(is_well, f"{check.path} answers {rest.decode(errors='replace').strip()}")


async def connect(host: str, port: int, timeout_s: float) -> CheckResult:
    """Open a connection and close it."""
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await asyncio.open_connection(host, port)
    except TimeoutError:
        return CheckResult(False, f"{host}:{port} accepts no connection within {timeout_s:g} s")
    except OSError as error:
        return CheckResult(False, f"{host}:{port}: {_words(error)}")
    writer.transport.abort()
    return CheckResult(True, "")


async def _status_line(check: HttpCheck, host: str, port: int) -> bytes:
    context = _trusting() if check.is_https else None
    reader, writer = await asyncio.open_connection(host, port, ssl=context, limit=MAX_LINE)
    try:
        headers = {
            "host": f"[{host}]:{port}" if ":" in host else f"{host}:{port}",
            "user-agent": "meshswarm-probe",
            "accept": "*/*",
            **{name.lower(): value for name, value in check.headers.items()},
            "connection": "close",
        }
        lines = [f"GET {check.path} HTTP/1.1", *(f"{k}: {v}" for k, v in headers.items()), "", ""]
        writer.write("\r\n".join(lines).encode())
        await writer.drain()
        return await reader.readline()
    finally:
        writer.transport.abort()


def _trusting() -> ssl.SSLContext:
    """Return a TLS context that accepts every certificate.

    The check asks only whether the task answers, at an address that no certificate names.
    """
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _words(error: Exception) -> str:
    if isinstance(error, OSError) and error.errno is not None and error.errno > 0:
        return os.strerror(error.errno)  # asyncio's own message hides the system's
    return str(error) or type(error).__name__
