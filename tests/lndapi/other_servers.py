"""Other people's servers, for as long as a test needs them."""

import asyncio
import contextlib
import os
import signal
from pathlib import Path

import aiohttp

from lnsim.process.waiting import wait_until

START_S, STOP_S = 90.0, 10.0


@contextlib.asynccontextmanager
async def server(argv: list[str], place: Path, log: Path, settings: dict[str, str], url: str, lives_at: str):
    """Run it in this place, with these settings in its environment; a session at `url` once that path answers."""
    with log.open("ab") as output:
        process = await asyncio.create_subprocess_exec(
            *argv,
            cwd=place,
            env={**os.environ, **settings},
            stdin=asyncio.subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,  # its children end with it
        )
    async with aiohttp.ClientSession(url) as session:

        async def lives():
            assert process.returncode is None, f"it ended: {log}"
            with contextlib.suppress(aiohttp.ClientError):
                async with session.get(lives_at) as response:
                    return response.status == 200
            return False

        try:
            await wait_until(lives, START_S, argv[0], pause_s=0.5)
            yield session
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGTERM)
            try:
                await asyncio.wait_for(process.wait(), STOP_S)
            except TimeoutError:
                os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
