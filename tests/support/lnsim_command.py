"""`lnsim` as a process of its own."""

import asyncio
import json
import os
import sys
from pathlib import Path


async def lnsim_run(path: Path, text: str, *options: str) -> tuple[int, dict | None, str]:
    """Exit status, result and what it complains of."""
    await asyncio.to_thread(path.write_text, text)
    return await lnsim("run", path, "--json", "--seed", "5", *options)


async def lnsim(*arguments: str | Path) -> tuple[int, dict | None, str]:
    argv = [Path(sys.executable).with_name("lnsim"), *arguments]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(*argv, stdout=pipe, stderr=pipe, env=os.environ)
    out, err = await process.communicate()
    lines = out.decode().splitlines()
    return process.returncode, json.loads(lines[-1]) if lines else None, err.decode()
