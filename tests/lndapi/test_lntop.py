"""lntop in front of this node, on a screen of tmux: `LNTOP` names it, or it is in PATH."""

import asyncio
import os
import shutil

import pytest
from lnd_stage import CHANNEL_TIMEOUT_S

from lnsim.process.waiting import wait_until

LNTOP = os.environ.get("LNTOP") or shutil.which("lntop")
CONFIG = """
[logger]
type = "production"
dest = "{stage.directory}/lntop.log"
[network]
name = "lnd"
type = "lnd"
address = "//{stage.rpc}"
cert = "{stage.certificate}"
macaroon = "{stage.macaroons}/readonly.macaroon"
macaroon_timeout = 60
max_msg_recv_size = 52428800
conn_timeout = 1000000
pool_capacity = 8
[views.channels]
columns = ["STATUS", "ALIAS", "GAUGE", "LOCAL", "CAP", "SCID", "RATE_OUT", "RATE_IN"]
[views.fwdinghist.options]
START_TIME = {{ start_time = "-12h" }}
MAX_NUM_EVENTS = {{ max_num_events = "333" }}
"""

pytestmark = [
    pytest.mark.tools,
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.skipif(
        not (LNTOP and shutil.which("tmux")), reason="needs tmux, and lntop in PATH or in LNTOP"
    ),
]


async def test_it_shows_the_channel_and_follows_the_peers_fee(stage, tmp_path):
    async def tmux(*words):
        process = await asyncio.create_subprocess_exec(
            "tmux", "-S", tmp_path / "tmux", *words, stdout=asyncio.subprocess.PIPE
        )
        return (await process.communicate())[0].decode()

    async def shown(*texts):
        async def is_shown():
            screen = await tmux("capture-pane", "-p")
            return all(text in screen for text in texts)

        try:
            await wait_until(is_shown, CHANNEL_TIMEOUT_S, f"{texts} on the screen", pause_s=0.5)
        finally:
            print((await tmux("capture-pane", "-p")).rstrip())

    (config := tmp_path / "config.toml").write_text(CONFIG.format(stage=stage))
    await tmux("new-session", "-d", "-x", "130", "-y", "16", LNTOP, "--config", config)
    try:
        await shown("active", "2,000,000")
        await stage.alice.call("setfees", ppm=777)
        await shown("777")
    finally:
        await tmux("kill-session")
    assert "error" not in (stage.directory / "lntop.log").read_text()
