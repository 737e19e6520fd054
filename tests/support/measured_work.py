"""Makes every API call, `lnd-api` call, timer and chain event on a hub of a given size, and counts the hub's work."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager, suppress

from hub_town import in_a_hub_town
from large_hub import SETTINGS, grow
from msgspec import to_builtins
from town import elapse
from work_meter import WorkMeter

from lndapi.errors import GrpcCode, LndError
from lndapi.handlers.channel_stages import point_of
from lndapi.node import HandlerContext, short_channel_id
from lndapi.table import CALLS as LND_CALLS
from node.backend import metrics
from node.backend.api.chunked import encode_json
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import Refused
from node.pathfinding.work import finish
from node.schema.api import CALLS
from node.schema.opening import ChannelRequest
from node.schema.routes import RouteHop

TIMER_TASKS = ("sweep",)
LONGEST_PERIOD_S = 31
NOBODY = public_key(b"\7" * 32).hex()


def lnd_name(call):
    return f"{call.service.partition('.')[2]}.{call.name}"


def measure(size, not_made):
    """A `WorkMeter` by name. A call is made without arguments unless this file has some for it."""

    async def story(town, hub):
        await grow(town, size)
        run = _Run(town, hub)
        await elapse(1.25)  # for tasks that a timer has started already
        await run.payments()
        await run.become_public()
        await run.offers()
        await run.lookups()
        await run.wallet()
        await run.lnd(not_made)
        await run.events()
        await run.channels()
        for name in CALLS:
            if name not in (*run.meters, *not_made, "setmaintenance"):
                await run.ask(name)
        await run.ask("setmaintenance", enabled=True)
        return run.meters

    return in_a_hub_town(story, SETTINGS)


class _Run:
    def __init__(self, town, hub) -> None:
        self.town, self.hub, self.shop, self.payer = town, hub, town["shop"], town["payer"]
        self.meters = {}
        self._spawn, hub.runtime.spawn = hub.runtime.spawn, self._spawn_marked

    def _spawn_marked(self, work, name):
        """What a timer starts counts for the timers, whichever call is under way."""
        is_of_timer = (parent := asyncio.current_task()) is not None and parent.get_name().endswith(
            TIMER_TASKS
        )
        return self._spawn(work, f"{name}, of {TIMER_TASKS[0]}" if is_of_timer else name)

    @asynccontextmanager
    async def measuring(self, name, after_s=0.05, ignored_tasks=TIMER_TASKS):
        finish(self.hub.backend.pathfinding.refreshing())  # or it counts for the next call that needs it
        with WorkMeter(self.hub, ignored_tasks) as self.meters[name]:
            yield
            await elapse(after_s)

    async def ask(self, name, /, **arguments):
        """The name may go on with a comma, and words for the case."""
        async with self.measuring(name):
            return await self._serve(name.partition(",")[0], **arguments)

    async def _serve(self, name, /, **arguments):
        async def serve():
            found = await getattr(self.hub.backend.commands, name)(**arguments)
            if not isinstance(found, AsyncIterator):
                await encode_json(found)
                return found
            with suppress(TimeoutError):
                async with aclosing(found), asyncio.timeout(0.1):
                    return await anext(found)

        return await self.hub.runtime.process.spawn(serve(), "call")

    async def channel_with(self, peer):
        return (await self.hub.channels_with(peer))[0]

    async def payments(self):
        ask, shop, payer, amount = self.ask, self.shop, self.payer, {"amount_msat": 5_000}
        bolt11 = (await shop.ask("invoice", **amount))["bolt11"]
        await ask("decode", bolt11=bolt11)
        paid = await ask("pay", bolt11=bolt11)
        assert paid["status"] == "settled"
        await ask("payment", payment_hash=paid["payment_hash"])
        await ask("keysend", node_id=shop.node_id, **amount)
        await ask("keysend, without a route", node_id=NOBODY, **amount)
        await ask("routes", node_id=shop.node_id, **amount)
        hops = [
            RouteHop(**hop) for hop in (await ask("buildroute", node_ids=[shop.node_id], **amount))["hops"]
        ]
        await ask("sendtoroute", payment_hash="0b" * 32, hops=hops)
        await ask("startpart", payment_hash="0c" * 32, hops=hops)
        await ask("startpayment", node_id=shop.node_id, payment_hash="0d" * 32, **amount)
        await ask("cancelpayment", payment_hash="0d" * 32)
        out, back = [(await self.channel_with(peer))["channel_id"] for peer in (shop, payer)]
        await ask("rebalance", out_channel=out, in_channel=back, timeout_s=1.0, **amount)
        await ask("deletepayments", failed=True)
        held = await ask("invoice", hold=True, **amount)
        async with self.measuring("a received payment", 0.3):
            payer.begin("pay", bolt11=held["bolt11"])
        await ask("settle", preimage=held["preimage"])
        await ask("preimages", payment_hashes=[held["payment_hash"]])
        unpaid = await ask("invoice, private", private=True, **amount)
        for name in ("received", "cancel", "deleteinvoice"):
            await ask(name, payment_hash=unpaid["payment_hash"])
        await ask("invoice, too large", amount_msat=10**13)
        async with self.measuring("a forward"):
            assert (await payer.ask("pay", bolt11=(await shop.ask("invoice", **amount))["bolt11"]))[
                "status"
            ] == "settled"

    async def become_public(self):
        await self.payer.ask("open", node_id=self.hub.node_id, funding_sat=700_000)
        async with self.measuring("an announcement", 3):
            self.town.mine(6)
        await self.ask("invoice, of a public node", amount_msat=5_000)

    async def offers(self):
        ask, tea = self.ask, {"amount_msat": 5_000, "description": "tea"}
        theirs, ours = await self.shop.ask("createoffer", **tea), await ask("createoffer", **tea)
        await ask("decodebolt12", bolt12=theirs["bolt12"])
        for name in ("fetchinvoice", "payoffer"):
            await ask(name, offer=theirs["bolt12"])
        async with self.measuring("an invoice request"):
            await self.shop.ask("fetchinvoice", offer=ours["bolt12"])
        await ask("offers")
        for name in ("offer", "offerqr"):
            await ask(name, offer_id=ours["offer_id"])
        await ask("disableoffer", offer_id=(await self.hub.ask("createoffer", **tea))["offer_id"])
        await ask("disablerefund", refund_id=(await ask("createrefund", **tea))["refund_id"])
        await ask("claimrefund", refund=(await self.shop.ask("createrefund", **tea))["bolt12"])

    async def lookups(self):
        ask, hub, shop = self.ask, self.hub, self.shop.node_id
        channel, public = await self.channel_with(self.shop), (await ask("graph"))["channels"][-1]
        await ask("graphchannel", short_channel_id=public["short_channel_id"])
        await ask("graphnode", node_id=public["node_1"])
        await ask("probability", source=hub.node_id, target=shop, amount_msat=5_000)
        await ask("importpairs", pairs=[])
        await ask("blocks", after=(await hub.ask("getinfo"))["block_hash"])
        await ask("channels, of a peer", node_id=shop)
        await ask("channeldetails, of one", funding_outpoint=channel["funding_outpoint"])
        await ask("channeldetails, closed", closed=True)
        await ask("names", node_ids=[shop], short_channel_ids=[channel["short_channel_id"]])
        await ask("forwards, two filters", in_channels=["0x0x1"], out_channels=["0x0x1"])
        await ask("setfees, of a channel", channel_id=channel["channel_id"], ppm=7)
        await ask("setfees, of a peer", node_id=shop, base_msat=8)
        await ask("setfees", ppm=9)
        await ask("verifymessage", text="hello", **await ask("signmessage", text="hello"))
        await ask("signbytes", message="00")
        await ask("sendmessage", node_id=shop, message_type=32_769)
        await ask("setconfig", values={"alias": "larger", "fees.cltv_delta": 100})
        await elapse(1)
        await ask("note", text="an upgrade")
        backup = (await ask("exportbackup"))["backup"]
        await ask("verifybackup", backup=backup)
        await ask("restorebackup", backups=[backup])
        await ask("backup", target=str(hub.directory.with_name("copy")))
        await ask("addtower", tower=f"{NOBODY}@127.0.0.1:9")  # in the world's network
        for name in ("deactivatetower", "removetower"):
            await ask(name, tower=NOBODY)

    async def wallet(self):
        ask = self.ask
        address = (await ask("newaddress"))["address"]
        signed = {"text": "hello", "address": address}
        await ask("verifywithaddress", **signed, **await ask("signwithaddress", **signed))
        for name in ("withdrawfee", "withdrawmany"):
            await ask(name, outputs={address: 30_000})
        txid = (await ask("withdraw", address=address, amount_sat=20_000))["txid"]
        txid = (await ask("rbf", txid=txid, feerate_per_kw=9_000))["txid"]
        await ask("label", txid=txid, label="rent")
        (sent,) = await ask("transactiondetails", txids=[txid])
        await ask("broadcast", tx=sent["tx"])
        coin = f"{txid}:{[each['sat'] for each in sent['outputs']].index(20_000)}"
        for name in ("lease", "release"):
            await ask(name, coin=coin, holder="me")
        await ask("cpfp", coin=coin, feerate_per_kw=12_000)

    async def events(self):
        chain = self.town.chain.node.client()

        async def scrape():
            assert list(metrics.gather(self.hub.backend))

        async with self.measuring("metrics"):
            await self.hub.runtime.process.spawn(scrape(), "scrape")
        async with self.measuring("a changed graph"):
            self.hub.backend.pathfinding.loaded()
            await self._serve("buildroute", node_ids=[self.shop.node_id], amount_msat=5_000)
        async with self.measuring("a block", 1):
            self.town.mine(1)
        async with self.measuring("a reorg", 1):
            await chain.rpc.call("invalidateblock", (await self.hub.ask("getinfo"))["block_hash"])
            self.town.mine(2)
        async with self.measuring("the timers", LONGEST_PERIOD_S, ignored_tasks=()):
            pass

    async def channels(self):
        ask, shop, payer = self.ask, self.shop, self.payer
        await ask("disconnect", node_id=payer.node_id)
        await ask("connect", node_id=payer.node_id, address=payer.address)
        await elapse(3)  # the peer downloads the graph
        wanted = [ChannelRequest(payer.node_id, 300_000)]
        waiting = await ask("openpsbt", channels=wanted)
        funded = await ask("walletfundpsbt", psbt=waiting["psbt"], holder="me", for_s=1)
        await ask("walletsignpsbt", psbt=funded["psbt"])
        await ask("cancelpsbt", open_id=waiting["open_id"])
        await ask("openmany", channels=wanted)
        await ask("open", node_id=shop.node_id, funding_sat=400_000)
        async with self.measuring("a peer's open"):
            await shop.ask("open", node_id=self.hub.node_id, funding_sat=500_000)
        spliced = (await self.channel_with(shop))["channel_id"]
        await ask("splice", channel_id=spliced, amount_sat=100_000)
        await ask("bumpsplice", channel_id=spliced)
        async with self.measuring("confirmed fundings", 2):
            self.town.mine(6)
        closed = (await self.channel_with(payer))["channel_id"]
        await ask("close", channel_id=spliced)
        await ask("forceclose", channel_id=closed)
        await ask("bump", channel_id=closed, feerate_per_kw=20_000)
        async with self.measuring("confirmed closes", 2):
            self.town.mine(1)

    async def lnd(self, not_made):
        """`lnd-api` is a process of its own, so only the calls that it makes count."""

        async def backend(name, *, answer_s=0, **arguments):
            try:
                return to_builtins(await self._serve(name, **arguments))
            except Refused as error:
                raise LndError(GrpcCode.INVALID_ARGUMENT, str(error)) from error

        requests = await self._lnd_requests()
        for call in LND_CALLS:
            name = lnd_name(call)
            if not call.streams and name not in not_made:
                async with self.measuring(name, 0.01):
                    fields = requests.get(name) or requests.get(call.name, {})
                    await call.answer(HandlerContext(backend, None), call.request(**fields))

    async def _lnd_requests(self):
        hub, shop, channel = self.hub, self.shop.node_id, await self.channel_with(self.shop)
        point, address = point_of(channel["funding_outpoint"]), (await hub.ask("newaddress"))["address"]
        invoice, block_hash = await hub.ask("invoice", amount_msat=1), hub.backend.chain.tip.hash
        payment_hash, public = (
            bytes.fromhex(invoice["payment_hash"]),
            (await hub.ask("graph"))["channels"][-1],
        )
        txid = (await hub.ask("transactions"))[0]["txid"]
        return {
            "AddHoldInvoice": {"hash": sha256(b"held"), "value": 5},
            "BuildRoute": {"hop_pubkeys": [bytes.fromhex(shop)], "amt_msat": 5_000},
            "CancelInvoice": {"payment_hash": sha256(b"held")},
            "DecodePayReq": {"pay_req": invoice["bolt11"]},
            "DeleteAllPayments": {"failed_payments_only": True},
            "DeleteCanceledInvoice": {"invoice_hash": sha256(b"held").hex()},
            "EstimateRouteFee": {"dest": bytes.fromhex(shop), "amt_sat": 5},
            "ExportChannelBackup": {"chan_point": point},
            "GetBlock": {"block_hash": block_hash},
            "GetBlockHeader": {"block_hash": block_hash},
            "GetChanInfo": {"chan_id": short_channel_id(public["short_channel_id"])},
            "GetNodeInfo": {"pub_key": public["node_1"]},
            "LookupInvoice": {"r_hash": payment_hash},
            "LookupInvoiceV2": {"payment_hash": payment_hash},
            "QueryRoutes": {"pub_key": shop, "amt": 5},
            "SendCoins": {"addr": address, "amount": 20_000},
            "SendCustomMessage": {"peer": bytes.fromhex(shop), "type": 32_769},
            "SendMany": {"AddrToAmount": {address: 20_000}},
            "Lightning.EstimateFee": {"AddrToAmount": {address: 20_000}, "target_conf": 6},
            "WalletKit.EstimateFee": {"conf_target": 6},
            "Lightning.SignMessage": {"msg": b"hello"},
            "Lightning.VerifyMessage": {"msg": b"hello", **await hub.ask("signmessage", text="hello")},
            "SignMessageWithAddr": {"msg": b"hello", "addr": address},
            "DebugLevel": {"show": True},
            "DeletePayment": {"payment_hash": bytes.fromhex((await hub.ask("payments"))[-1]["payment_hash"])},
            "GetTransaction": {"txid": txid},
            "LabelTransaction": {"txid": bytes.fromhex(txid)[::-1], "label": "rent", "overwrite": True},
            "OpenChannelSync": {
                "node_pubkey": bytes.fromhex(shop),
                "local_funding_amount": 200_000,
                "private": True,
            },
            "QueryProbability": {
                "from_node": hub.backend.node_id,
                "to_node": bytes.fromhex(shop),
                "amt_msat": 5,
            },
            "UpdateChanStatus": {"chan_point": point},
            "UpdateChannelPolicy": {"chan_point": point, "fee_rate_ppm": 5},
        }
