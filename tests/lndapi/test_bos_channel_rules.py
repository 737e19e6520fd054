"""`bos inbound-channel-rules` of balanceofsatoshis 17 as the node's channel acceptor. `BOS` names it, or it is in PATH."""

import asyncio
import json
import os
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest
from backend_pair import started
from installed_host import BIN, running
from lnd_stage import Stage
from waiting import block_until, until

from lnsim.process.api_client import CallFailed

BOS = os.environ.get("BOS") or shutil.which("bos")
ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
REFUSE = {"admission.without_acceptor": "refuse"}

pytestmark = [
    pytest.mark.tools,
    pytest.mark.timeout(400),
    pytest.mark.skipif(BOS is None, reason="bos is missing: put it into PATH, or name it in BOS"),
]


@contextmanager
def enforcing(directory: Path, ready: dict, *options: str):
    """`ready`: the line that lnd-api prints at its start."""
    credentials = {
        "cert": Path(ready["certificate"]).read_bytes().hex(),
        "macaroon": Path(ready["macaroons"], "admin.macaroon").read_bytes().hex(),
        "socket": ready["rpc"],
    }
    (directory / "hub").mkdir(parents=True)
    (directory / "hub" / "credentials.json").write_text(json.dumps(credentials))
    argv = [BOS, "inbound-channel-rules", "--node=hub", *options]
    with subprocess.Popen(argv, env=os.environ | {"BOS_DATA_PATH": str(directory)}) as process:
        try:
            yield process
        finally:
            process.kill()


def has_acceptor(alarms: list[dict]) -> bool:
    return "acceptor_offline" not in [alarm["code"] for alarm in alarms]


async def test_its_rules_reason_close_address_and_trust_are_followed(tmp_path):
    async with Stage(tmp_path) as stage:
        api, alice = stage.cluster.api, stage.alice
        await api.call("setconfig", values=REFUSE)

        async def is_connected():
            return has_acceptor(await api.call("alarms"))

        async def is_usable():
            return [channel["usable"] for channel in await api.call("channels")] == [True, True]

        def open_channel(sat, **options):
            return alice.call("open", node_id=stage.cluster.node_id, funding_sat=sat, **options)

        with enforcing(
            tmp_path / "bos",
            stage.cluster.supervisor.children["lnd-api"].ready,
            *("--rule", "CAPACITY >= 0.5*M", "--rule", "NOT(PRIVATE)", "--reason=public and 500k, please"),
            *(f"--coop-close-address={ADDRESS}", f"--trust-funding-from={alice.node_id}"),
        ):
            await until(is_connected, 120, "bos is connected", poll_s=0.5)
            for sat, announce in ((499_999, True), (500_000, False)):
                with pytest.raises(CallFailed, match="public and 500k, please"):
                    await open_channel(sat, announce=announce)
            opened = await asyncio.wait_for(open_channel(500_000, zero_conf=True), 60)
            await until(is_usable, what="the channel is usable without a block", poll_s=0.5)
        assert ADDRESS in json.dumps(await api.call("channeldetails", channel_id=opened["channel_id"]))


def test_it_is_the_next_leaders_acceptor_after_a_failover(tmp_path_factory, tmp_path, postgres):
    with started(tmp_path_factory, postgres) as pair:
        pair.client(pair.leader).setconfig(values=REFUSE)
        config = {
            "api": f"{pair.address(pair.leader)},{pair.address(pair.standby)}",
            "api_password": "all",
            "listen": "127.0.0.1:0",
            "rpc_listen": "127.0.0.1:0",
            "directory": str(tmp_path / "lnd"),
        }
        (tmp_path / "lnd-api.yaml").write_text(json.dumps(config))
        with (
            running(BIN / "lnd-api", tmp_path / "lnd-api.yaml", ready="macaroons") as ready,
            enforcing(tmp_path / "bos", ready, "--rule=CAPACITY > 0") as bos,
        ):
            block_until(lambda: has_acceptor(pair.client(pair.leader).call("alarms")), 120, poll_s=0.5)
            pair.kill(pair.leader)
            log = pair.standby.directory / "log"
            block_until(lambda: "acceptor_connected" in log.read_text(), 120, poll_s=0.5)
            assert bos.poll() is None
