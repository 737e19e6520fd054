"""A busy backend, and one real answer to every API call."""

import asyncio
import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

from backend_bench import START_S, Bench
from crash_world import World
from guarded import guarded
from incoming_payments import AMOUNT_MSAT, PREIMAGE, pay
from ledgers import EmbeddedLedger
from road import Road
from splice_town import in_a_splice_town
from strangers import Strangers
from world_line import on_a_line

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.stages.world.loop import run
from node.backend.backend import Backend
from node.backend.recovery import recovery
from node.channel import events as ev
from node.config.cluster import ClusterConfig
from node.config.lsp import LspConfig
from node.config.model import BackendConfig, BitcoindConfig, ChannelConfig
from node.crypto.hashes import sha256
from node.link import frames
from node.link.messages import DRAINS
from node.membership.joining import join, parse_token
from node.payment import invoice as bolt11
from node.runtime.runtime import SystemRuntime
from node.schema.api import CALLS
from node.schema.opening import ChannelRequest
from node.schema.routes import RouteHop
from node.standalone import open_store

# These return the result of the same function as another call does.
LIKE = {
    "pay": "keysend",
    "rebalance": "keysend",
    "sendtoroute": "keysend",
    "openmany": "open",
    "fundpsbt": "open",
    "bumpopen": "open",
    "abandonchannel": "cancelpsbt",
    "splitreserve": "rbf",
    "bumpsplice": "splice",
    "switchover": "role",
}


@asynccontextmanager
async def busy_backend() -> AsyncIterator[Road]:
    """With two peers, a settled and a failed forward, and a public channel of others."""
    chain = EmbeddedBitcoind(lambda: START_S, blocks=130)
    with tempfile.TemporaryDirectory() as directory:
        bench = await Bench(Path(directory) / "node", chain).start()
        road = await Road(bench).build()
        road.bob.answers[sha256(b"a" * 32)] = lambda number: ev.Fulfill(number, b"a" * 32)
        road.bob.answers[sha256(b"b" * 32)] = lambda number: ev.Fail(number, bytes(292))
        for secret in (b"a" * 32, b"b" * 32):
            await road.forward(secret)
        strangers = Strangers()
        await strangers.fund(chain)
        await road.mine(6)
        bench.frontends[0].raw(frames.offer(1, 1, await strangers.announcement(chain, road.height - 5)))
        await bench.settle()
        yield road
        assert not bench.runtime.failures
        await bench.drop()
    chain.close()


async def member_responses(road: Road) -> dict[str, object]:
    """From a second backend, which has a CA of its own."""
    directory = road.bench.directory.with_name("cluster")
    with socket.create_server(("127.0.0.1", 0)) as free:
        cluster = ClusterConfig(str(directory), f"127.0.0.1:{free.getsockname()[1]}", "127.0.0.1")
    config = BackendConfig(data_dir=str(directory), link="127.0.0.1:0", cluster=cluster)
    runtime = SystemRuntime(lambda *_: None)  # OpenSSL goes by the real clock
    backend = Backend(runtime, config, road.bench.chain.client(""), open_store(config), "test")
    await backend.start()
    node = backend.commands
    found = {"token": await node.token(role="frontend")}
    await asyncio.to_thread(join, parse_token(found["token"]["token"]), directory / "f1", "f1")
    found["revoketoken"] = await node.revoketoken(token_id=(await node.token(role="tor"))["id"])
    found["remove"] = await node.remove(name="f1")
    found |= {
        name: await getattr(node, name)()
        for name in ("balancers", "firewall", "renew", "rotate_ca", "members")
    }
    await backend.stop()
    return found


async def upkeep_responses(road: Road) -> dict[str, object]:
    """From a third backend, which moves from bitcoind's wallet to the built-in one."""
    ledger = EmbeddedLedger()
    node = Road(await Bench(road.bench.directory.with_name("moving"), ledger).start())
    ledger.give(100_000)
    txid = (await node.ask("withdraw", address=ledger.rpc("getnewaddress"), amount_sat=20_000))["txid"]
    ledger.evict(txid)
    found = {"abandon": await node.ask("abandon", txid=txid)}
    for name in ("migratewallet", "rescan", "walletstatus", "descriptors"):
        found[name] = await node.ask(name)
    await node.mine(1)
    found["finishmigration"] = await node.ask("finishmigration")
    await node.bench.drop()
    ledger.end()
    return found


def offer_responses() -> dict[str, object]:
    """From whole nodes in a world, since offers need a second one that answers."""
    found = {}

    async def story(line) -> None:
        async def ask(who: str, name: str, **arguments):
            found[name] = await getattr(line[who], name)(**arguments)
            return found[name]

        made = await ask("bob", "createoffer", amount_msat=5_000, description="tea")
        await ask("alice", "decodebolt12", bolt12=made["bolt12"])
        for name in ("fetchinvoice", "payoffer"):
            await ask("alice", name, offer=made["bolt12"])
        for name in ("offer", "offerqr", "disableoffer"):
            await ask("bob", name, offer_id=made["offer_id"])
        refund = await ask("bob", "createrefund", amount_msat=5_000, description="cold tea")
        await ask("alice", "claimrefund", refund=refund["bolt12"])
        await ask("bob", "disablerefund", refund_id=refund["refund_id"])
        for name in ("offers", "refunds"):
            await ask("bob", name)

    on_a_line(story)
    return found


def splice_responses() -> dict[str, object]:
    found = {}

    async def story(town) -> None:
        found["splice"] = await town.splice(town.alice, 100_000)
        async with aclosing(await town.bob.ask("acceptor")) as opens:
            await anext(opens)
            opening = asyncio.create_task(
                town.carol.ask("open", node_id=town.bob.node_id, funding_sat=200_000)
            )
            found["acceptor"] = await anext(opens)
            request_id = found["acceptor"]["open"]["request_id"]
            found["answeropen"] = await town.bob.ask("answeropen", request_id=request_id, accept=True)
            await opening

    in_a_splice_town(story)
    return found


async def tower_responses() -> dict[str, object]:
    async with guarded() as scene:
        ask, uri = scene.alice.ask, scene.towers[0].uri
        await scene.backed_up()
        found = {"addtower": await ask("addtower", tower=uri), "towers": await ask("towers", sessions=True)}
        session_id = found["towers"]["towers"][0]["sessions"][0]["session_id"]
        found["endtowersession"] = await ask("endtowersession", session_id=session_id)
        for name in ("deactivatetower", "removetower"):
            found[name] = await ask(name, tower=uri.partition("@")[0])
        return found


async def lsp_responses(road: Road) -> dict[str, object]:
    """From a wallet and its LSP."""
    world = World(road.bench.directory.with_name("lsp"), settings={"B": {"lsp": LspConfig(lsps2=True)}})
    await world["B"].start()
    lsp = world["B"].backend
    world.settings["C"] = {"channels": ChannelConfig(zero_conf_peers=(lsp.node_id.hex(),))}
    for name in "AC":
        await world[name].start()
    world.join()
    await world.quiet()
    wallet = world["C"].backend.commands
    made = await wallet.lsp_invoice(node_id=lsp.node_id.hex(), amount_msat=50_000_000, max_fee_msat=2_000_000)
    found = {"lsp_invoice": made, "lsp_orders": await lsp.commands.lsp_orders()}
    await world.stop()
    world.chain.close()
    return found


async def settings_responses(road: Road) -> dict[str, object]:
    """A change is checked with the whole configuration, so this node has bitcoind's credentials."""
    directory = road.bench.directory.with_name("settings")
    node = Road(await Bench(directory, road.bench.chain, bitcoind=BitcoindConfig(user="rpc")).start())
    try:
        changed = await node.ask("setconfig", values={"color": "ff9900"})
        return {"setconfig": changed, "getconfig": await node.ask("getconfig")}
    finally:
        await node.bench.drop()


async def responses(road: Road) -> dict[str, object]:
    """One of every call. Those that need arguments, or a certain moment, are made here; the others at the end."""
    found = (
        await member_responses(road)
        | await upkeep_responses(road)
        | await asyncio.to_thread(lambda: run(lsp_responses(road)))
        | await settings_responses(road)
        | await asyncio.to_thread(offer_responses)
        | await asyncio.to_thread(splice_responses)
        | await asyncio.to_thread(lambda: run(tower_responses()))
    )

    async def ask(name: str, **arguments):
        found[name] = await road.ask(name, **arguments)
        return found[name]

    bench, bob = road.bench, road.bob.node_id.hex()
    made = await road.ask("invoice", amount_msat=AMOUNT_MSAT, description="tea", preimage=PREIMAGE.hex())
    await pay(bench, road.alice, bolt11.decode(made["bolt11"]).payment_secret)
    await ask("received", payment_hash=made["payment_hash"])
    await ask("settle", preimage=PREIMAGE.hex())
    await ask("decode", bolt11=made["bolt11"])
    await _deletions(ask)
    sent = await ask("keysend", node_id=bob, amount_msat=5_000, timeout_s=0.0)
    await ask("payment", payment_hash=sent["payment_hash"])
    found["messages"] = await _wallet_and_peers(road, ask)
    await ask(
        "blocks",
        after=(await road.bench.backend.client.previous_block(road.bench.backend.chain.tip.hash))
        .hash[::-1]
        .hex(),
    )
    await _signatures(road, ask)
    await _payment_attempts(ask, road, made["payment_hash"])
    (public,) = (await ask("graph"))["channels"]
    await ask("graphchannel", short_channel_id=public["short_channel_id"])
    await ask("graphnode", node_id=public["node_1"])
    await ask("connect", node_id=bob, address="192.0.2.1:9735")
    await ask("backup", target=str(bench.backend.config.directory.parent / "copy"))
    bench.frontends[0].link.capabilities = (DRAINS,)
    await ask("drain", frontend="f1")
    await ask("undrain", frontend="f1")
    async with aclosing(await road.ask("events", kinds=["note"])) as events:
        first = asyncio.ensure_future(anext(events))
        await bench.settle()
        await ask("note", text="an upgrade")
        found["events"] = await first
    async with aclosing(await road.ask("intercept")) as forwards:
        await anext(forwards)
        await road.forward(b"c" * 32)
        held = (found.setdefault("intercept", await anext(forwards)))["forward"]
        await ask("answerforward", channel_id=held["channel_id"], htlc_id=held["htlc_id"], action="resume")
    await ask("setfees", ppm=250)
    await ask("htlcs")
    await ask("fees")
    of_alice, of_bob = await ask("channels")
    await ask("open", node_id=bob, funding_sat=500_000, announce=False)
    await ask("forceclose", channel_id=of_bob["channel_id"])
    await ask("bump", channel_id=of_bob["channel_id"], feerate_per_kw=5_000)
    await road.mine(1)
    await ask("close", channel_id=of_alice["channel_id"])
    await ask("disconnect", node_id=bob)
    found["recover"] = [
        recovery._progress(bench.backend.channels.of_peer(road.bob.node_id)[0], is_connected=False)
    ]
    for name in CALLS:
        if name not in found and name not in LIKE:
            await ask(name)
    bench.frontends[0].lose()
    await ask("alarms")
    return found | {name: found[other] for name, other in LIKE.items()}


async def _deletions(ask) -> None:
    held = await ask("invoice", amount_msat=1, hold=True)
    await ask("cancel", payment_hash=held["payment_hash"])
    await ask("deleteinvoice", payment_hash=held["payment_hash"])


async def _signatures(road: Road, ask) -> None:
    await ask("verifymessage", text="hello", **await ask("signmessage", text="hello"))
    await ask("signbytes", message=b"hello".hex())
    signed = {"text": "hello", "address": (await road.ask("newaddress"))["address"]}
    await ask("verifywithaddress", **signed, **await ask("signwithaddress", **signed))


async def _wallet_and_peers(road: Road, ask) -> object:
    """Returns an entry of `messages`."""
    await ask("setmaintenance", enabled=False)
    address = (await ask("newaddress"))["address"]
    await ask("withdrawfee", outputs={address: 30_000})
    await ask("withdrawmany", outputs={address: 30_000})
    txid = (await ask("withdraw", address=address, amount_sat=20_000))["txid"]
    txid = (await ask("rbf", txid=txid, feerate_per_kw=4_000))["txid"]
    await ask("label", txid=txid, label="rent")
    (sent,) = await ask("transactiondetails", txids=[txid])
    await ask("broadcast", tx=sent["tx"])
    coin = f"{txid}:{[each['sat'] for each in sent['outputs']].index(20_000)}"
    await ask("lease", coin=coin, holder="me")
    await ask("release", coin=coin, holder="me")
    await ask("cpfp", coin=coin, feerate_per_kw=5_000)
    waiting = await ask("openpsbt", channels=[ChannelRequest(road.bob.node_id.hex(), 500_000)])
    await ask("psbtopens")
    funded = await ask("walletfundpsbt", psbt=waiting["psbt"], holder="me", for_s=1)
    await ask("walletsignpsbt", psbt=funded["psbt"])
    await ask("cancelpsbt", open_id=waiting["open_id"])
    await ask("peerdetails")
    backup = (await ask("exportbackup"))["backup"]
    await ask("verifybackup", backup=backup)
    await ask("restorebackup", backups=[backup])
    await ask("sendmessage", node_id=road.bob.node_id.hex(), message_type=32_769)
    async with aclosing(await road.ask("messages")) as messages:
        await anext(messages)
        frontend, session = road.bob.place
        frontend.message(session, b"\x80\x01hello")
        return await anext(messages)


async def _payment_attempts(ask, road: Road, invoice_hash: str) -> None:
    us, bob = road.bench.backend.node_id.hex(), road.bob.node_id.hex()
    await ask("preimages", payment_hashes=[invoice_hash])
    await ask("deletepayments", failed=True)
    await ask("routes", node_id=bob, amount_msat=5_000)
    route = await ask("buildroute", node_ids=[bob], amount_msat=5_000)
    hops = [RouteHop(**hop) for hop in route["hops"]]
    await ask("startpart", payment_hash=sha256(b"a" * 32).hex(), hops=hops)
    await ask("startpayment", node_id=bob, amount_msat=5_000, payment_hash="0d" * 32)
    await ask("cancelpayment", payment_hash="0d" * 32)
    await ask("importpairs", pairs=[])
    await ask("probability", source=us, target=bob, amount_msat=5_000)
    await ask("pairs")
