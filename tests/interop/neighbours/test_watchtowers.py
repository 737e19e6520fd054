"""Breaches against a stopped node, on a real chain: LND's tower punishes for us, and ours for LND."""

import base64
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
import yaml
from bitcoin import PASSWORD, USER
from cluster_node import Process
from neighbour import Neighbour, needs
from ports import HOST, free_port
from scenes import OPEN_S, at_rest, open_channel, pays
from waiting import until

from lnsim.peers.foreign.lnd import Lnd
from node.backend.store import identity
from node.backend.store.sqlite_store import DATABASE
from node.bitcoin.transaction import parse, txid_of
from node.channel.commitments import published
from node.channel.model import decode
from node.crypto.derivation import keys_with, node_secret
from node.crypto.keys import public_key
from node.tower.keys import load_secrets

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(900), needs("lnd")]

STOLEN_MSAT = 200_000_000


async def commitment(node, scratch) -> bytes:
    """The signed commitment of its one channel, from a backup of its database."""
    await at_rest(node)
    await node.backup(target=str(scratch / DATABASE))
    with closing(sqlite3.connect(scratch / DATABASE)) as db:
        ((index, data),) = db.execute("SELECT key_index, data FROM channels")
    (scratch / DATABASE).unlink()
    seed, channel = identity.load_seed(node.directory, b"", first=False), decode(data)
    keys = keys_with(identity.channel_seed(seed), index, node_secret(seed), channel.remote_node_id)
    return published(channel, keys)


async def splice(chain, node, *others) -> None:
    (channel,) = await node.channels()
    await node.splice(channel_id=channel["channel_id"], amount_sat=250_000)
    await chain.mempool()
    await chain.mine(6, node, *others)

    async def is_locked():
        return (await node.channels())[0]["capacity_sat"] == channel["capacity_sat"] + 250_000

    await until(is_locked, OPEN_S, "the splice is locked")


async def punished(chain, revoked: bytes):
    """Mine the breach, and then the one transaction that a tower answers with."""
    await chain.rpc.call("generateblock", await chain.rpc.call("getnewaddress"), [revoked.hex()])
    (name,) = await chain.mempool()
    penalty = parse(bytes.fromhex(await chain.rpc.call("getrawtransaction", name)))
    assert {each.txid for each in penalty.inputs} == {txid_of(revoked)}
    await chain.mine(1)
    assert (await chain.rpc.call("gettxout", name, 0, False))["confirmations"] == 1
    return name, penalty


@asynccontextmanager
async def our_tower(chain, directory):
    """Yields the key and the address of its public port."""
    config = {
        "tower_dir": str(directory),
        "listen": f"{HOST}:{free_port()}",
        "public": {"listen": f"{HOST}:{free_port()}"},
        "bitcoind": {"url": chain.url, "user": USER, "password": PASSWORD, "poll_interval_s": 0.2},
    }
    directory.mkdir()
    (directory / "tower.yaml").write_text(yaml.safe_dump(config))
    tower = Process("tower run", directory / "tower.yaml", directory / "tower.log")
    await tower.start()
    try:
        yield public_key(load_secrets(directory)[1]), config["public"]["listen"]
    finally:
        await tower.stop()
        print((directory / "tower.log").read_text())


CASES = ("anchors", "static_remotekey", "zero_fee_commitments", "spliced")


@pytest.mark.parametrize("case", CASES)
async def test_lnds_tower_punishes_a_breach_against_our_stopped_node(chain, cluster, tmp_path, case):
    """LND needs the build tag watchtowerrpc."""
    address = f"{HOST}:{free_port()}"
    async with Neighbour(Lnd, chain, "tower", "watchtower.active", f"watchtower.listen={address}") as lnd:
        features = {"splicing": True, "zero_fee_commitments": case == "zero_fee_commitments"}
        ours, cheater = [await cluster(name, frontends=1, features=features) for name in ("ours", "cheater")]
        key = base64.b64decode((await lnd.get("/v2/watchtower/server"))["pubkey"])
        await ours.addtower(tower=f"{key.hex()}@{address}")
        await cheater.connect_to(ours)
        await cheater.open(
            node_id=ours.node_id,
            funding_sat=1_000_000,
            push_msat=100_000_000,
            channel_type="anchors" if case == "spliced" else case,
        )
        await chain.mempool()
        await chain.mine(6, ours, cheater, lnd)
        await ours.channel_with(cheater.node_id, OPEN_S)
        await cheater.channel_with(ours.node_id, OPEN_S)
        await pays(cheater, (await ours.invoice(amount_msat=1_000_000))["bolt11"])
        await at_rest(ours)
        await ours.restart_backend(kill=True)  # so LND is asked how far the session has come
        await ours.channel_with(cheater.node_id, OPEN_S)
        await cheater.channel_with(ours.node_id, OPEN_S)
        if case == "spliced":
            await splice(chain, cheater, ours, lnd)
        revoked = await commitment(cheater, tmp_path)
        await pays(cheater, (await ours.invoice(amount_msat=STOLEN_MSAT))["bolt11"])
        await at_rest(ours)

        async def is_backed_up():
            (tower,) = (await ours.towers())["towers"]
            return (tower["state"], tower["backlog"], tower["missed"], tower["session_count"]) == (
                "ok",
                0,
                0,
                1,
            )

        await until(is_backed_up, 60, "LND's tower has every state")
        before_sat = (await ours.wallet())["confirmed_sat"]
        await ours.backend.kill()
        await cheater.backend.stop()
        _, penalty = await punished(chain, revoked)
        assert penalty.outputs[0].sat == max(each.sat for each in parse(revoked).outputs) - 4_870

        await ours.backend.start()
        await ours.synced(await chain.height())
        assert (await ours.wallet())["confirmed_sat"] == before_sat + penalty.outputs[0].sat


@pytest.mark.parametrize("kind", ["anchors", "static_remotekey"])
async def test_our_tower_punishes_a_breach_against_a_stopped_lnd(chain, cluster, tmp_path, kind):
    async with (
        our_tower(chain, tmp_path / "tower") as (key, address),
        Neighbour(Lnd, chain, "lnd", "wtclient.active") as lnd,
    ):
        await lnd.post("/v2/watchtower/client", pubkey=base64.b64encode(key).decode(), address=address)
        await lnd.fund()
        cheater = await cluster("cheater", frontends=1)
        await open_channel(chain, cheater, lnd, by_us=True, kind=kind)
        await pays(cheater, await lnd.invoice(1_000_000))
        revoked = await commitment(cheater, tmp_path)
        await pays(cheater, await lnd.invoice(STOLEN_MSAT))
        await at_rest(cheater)

        async def is_backed_up():
            stats = await lnd.get("/v2/watchtower/client/stats")
            (tower,) = (await lnd.get("/v2/watchtower/client?include_sessions=true"))["towers"]
            sessions = [each for info in tower["session_info"] for each in info["sessions"]]
            return sum(each["num_backups"] for each in sessions) >= 4 and not stats["num_pending_backups"]

        await until(is_backed_up, 180, "our tower has LND's states")
        before_sat = await lnd.wallet_sat()
        lnd.child.process.terminate()
        await lnd.child.process.wait()
        await cheater.backend.stop()
        _, penalty = await punished(chain, revoked)
        assert len(penalty.inputs) == 2, "LND's kits spend both balances"

        await lnd.start()

        async def is_paid():
            return await lnd.wallet_sat() == before_sat + penalty.outputs[0].sat

        await until(is_paid, 120, "the penalty is in LND's wallet")
