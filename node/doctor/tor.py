"""`lnnode doctor` checks of Tor: the SOCKS proxy, and the file with the onion address."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

from node.config.addresses import split_address
from node.config.tor import TorConfig
from node.doctor.finding import Finding, bad, good, warn

GREETING = b"\x05\x02\x00\x02"  # SOCKS5, without authentication or with a name and a password
TIMEOUT_S = 3.0


async def socks(field: str, address: str, *, elsewhere: bool) -> AsyncIterator[Finding]:
    """`elsewhere`: the frontends that use it may be on other hosts."""
    if not address:
        return
    why = await no_proxy(address)
    if why is None:
        yield good(f"{field}: a SOCKS proxy answers at {address}")
    elif elsewhere:
        yield warn(
            f"{field}: {address}: {why}",
            "expected if the frontends and Tor are on other hosts; `lnnode doctor --cluster` asks them",
        )
    else:
        yield bad(f"{field}: {address}: {why}", "start tor, or correct the address (torrc: SocksPort)")


async def no_proxy(address: str) -> str | None:
    _, host, port = split_address(address)
    try:
        async with asyncio.timeout(TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port)
            try:
                writer.write(GREETING)
                answer = await reader.readexactly(2)
            finally:
                writer.close()
    except asyncio.IncompleteReadError:
        return "speaks no SOCKS5"
    except (OSError, TimeoutError) as error:
        return getattr(error, "strerror", None) or str(error) or "no answer in time"
    return None if answer[:1] == GREETING[:1] else "speaks no SOCKS5"


def address_file(config: TorConfig) -> Iterator[Finding]:
    if not config.address_file:
        return
    path = Path(config.address_file).expanduser()
    try:
        address = path.read_text().strip()
    except (OSError, UnicodeDecodeError) as error:
        yield warn(
            f"tor.address_file: {path}: {getattr(error, 'strerror', None) or error}",
            "is lntor running, with service.address_file, and may this user read it?",
        )
        return
    said = "announced" if config.announce else "not announced (tor.announce)"
    yield good(f"tor.address_file: {address or 'empty'}, {said}")
