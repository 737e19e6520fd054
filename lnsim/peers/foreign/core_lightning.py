"""Core Lightning, driven over its JSON-RPC socket."""

import asyncio
import json
import secrets
from collections.abc import Sequence
from hashlib import sha256

from lnsim.peers.foreign.driver import (
    CALL_S,
    MAX_FEE_MSAT,
    PAYMENT_S,
    GraphEdge,
    Json,
    NodeDriver,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
    parse_scid,
    read_invoice,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.ports import LOOPBACK

MAX_ANSWER_BYTES = 1 << 24  # a graph in one JSON text
TYPES = {"static_remotekey": [12], "anchors": [12, 22]}  # as feature bits
STATUS = {"complete": "settled", "failed": "failed"}
OPEN = ("CHANNELD_NORMAL", "CHANNELD_AWAITING_SPLICE")
REMOTE_FAILURE = "reply from remote"
SPARE_BLOCKS = 10  # on top of an invoice's CLTV delta, for blocks that it has not seen yet
SPLICE_FEE_SAT = 10_000  # selected beyond the amount of a splice-in
SPLICE_WEIGHT = 900  # of a splice without the wallet's inputs and change


class CoreLightningDriver(NodeDriver):
    program = "lightningd"
    start_s = 270.0  # it starts two processes for a block
    chooses_channel = True

    async def command(self) -> Sequence[str]:
        chain = self.bitcoin
        return [
            self.path,
            "--network=regtest",
            f"--lightning-dir={self.directory}",
            f"--alias={self.name}",
            f"--addr={LOOPBACK}:{self.port}",
            f"--log-level={'debug' if self.is_verbose else 'unusual'}",
            "--rescan=1",
            f"--bitcoin-cli={chain.cli}",
            f"--bitcoin-rpcconnect={chain.host}",
            f"--bitcoin-rpcport={chain.port}",
            f"--bitcoin-rpcuser={chain.user}",
            f"--bitcoin-rpcpassword={chain.password}",
            "--developer",
            "--dev-bitcoind-poll=1",
            "--dev-fast-gossip",
            "--dev-fast-reconnect",
            *(f"--{setting}" for setting in self.settings),
        ]

    async def _is_synced(self) -> bool:
        info = await self.call("getinfo")
        self.node_id = info["id"]
        return "warning_bitcoind_sync" not in info and "warning_lightningd_sync" not in info

    async def call(self, method: str, **params: object) -> Json:
        socket = str(self.directory / "regtest/lightning-rpc")
        body = {"jsonrpc": "2.0", "id": self.name, "method": method, "params": params}
        try:
            reader, writer = await asyncio.open_unix_connection(socket, limit=MAX_ANSWER_BYTES)
            try:
                writer.write(json.dumps(body).encode())
                answer = json.loads(await asyncio.wait_for(reader.readuntil(b"\n\n"), CALL_S))
            finally:
                writer.close()
        except (OSError, EOFError, TimeoutError) as error:
            raise CallUnanswered(f"{self.name}: {method}: {str(error) or type(error).__name__}") from error
        if "error" in answer:
            raise CallFailed(f"{self.name}: {method}: {answer['error'].get('message', answer['error'])}")
        result: Json = answer["result"]
        return result

    async def version(self) -> str:
        return f"Core Lightning {(await self.call('getinfo'))['version'].lstrip('v')}"

    async def height(self) -> int:
        return int((await self.call("getinfo"))["blockheight"])

    async def new_address(self) -> str:
        return str((await self.call("newaddr", addresstype="bech32"))["bech32"])

    async def wallet_sat(self) -> int:
        outputs = (await self.call("listfunds"))["outputs"]
        return sum(output["amount_msat"] // 1_000 for output in outputs if output["status"] != "spent")

    async def connect(self, node_id: str, host: str, port: int) -> None:
        await self.call("connect", id=node_id, host=host, port=port)

    async def disconnect(self, node_id: str) -> None:
        await self.call("disconnect", id=node_id, force=True)

    async def connected(self, node_id: str) -> bool:
        peers = (await self.call("listpeers", id=node_id))["peers"]
        return any(peer["connected"] for peer in peers)

    async def open_channel(
        self, node_id: str, sat: int, push_msat: int = 0, *, kind: str = "anchors", announce: bool = True
    ) -> str:
        opened = await self.call(
            "fundchannel",
            id=node_id,
            amount=sat,
            announce=announce,
            push_msat=push_msat,
            channel_type=TYPES[kind],
        )
        return str(opened["channel_id"])

    async def channels(self) -> list[PeerChannel]:
        return [_channel(found) for found in (await self.call("listpeerchannels"))["channels"]]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        if force:
            peer = next(c.node_id for c in await self.channels() if c.channel_id == channel_id)
            await self.call("dev-fail", id=peer)  # it takes no channel, and only a peer's only one
        else:
            await self.call("close", id=channel_id, unilateraltimeout=0)

    async def invoice(self, amount_msat: int | None, description: str = "") -> str:
        label = f"{self.name}-{secrets.token_hex(8)}"  # unique also among those of an earlier driver
        made = await self.call(
            "invoice", amount_msat=amount_msat or "any", label=label, description=description
        )
        return str(made["bolt11"])

    async def pay(self, bolt11: str) -> SettledPayment:
        return await self._paid("pay", bolt11=bolt11, retry_for=PAYMENT_S, maxfee=MAX_FEE_MSAT)

    async def pay_over(self, channel: PeerChannel, bolt11: str) -> SettledPayment:
        invoice, scid = read_invoice(bolt11), channel.short_channel_id or 0
        await self._check_pending_splices(channel, invoice.amount_msat or 0)
        hop = {
            "id": channel.node_id,
            "channel": f"{scid >> 40}x{scid >> 16 & 0xFFFFFF}x{scid & 0xFFFF}",
            "amount_msat": invoice.amount_msat,
            "delay": invoice.min_final_cltv_expiry_delta + SPARE_BLOCKS,
        }
        payment_hash, secret = invoice.payment_hash.hex(), invoice.payment_secret.hex()
        metadata = {"payment_metadata": invoice.payment_metadata.hex()} if invoice.payment_metadata else {}
        await self._payment_call(
            "sendpay", route=[hop], payment_hash=payment_hash, payment_secret=secret, **metadata
        )
        return await self._paid("waitsendpay", payment_hash=payment_hash)

    async def _check_pending_splices(self, channel: PeerChannel, amount_msat: int) -> None:
        """26.06 would offer an HTLC that its pending splice-out cannot pay, and crash as it signs."""
        for found in (await self.call("listpeerchannels", id=channel.node_id))["channels"]:
            out_sat = max((-splice["splice_amount"] for splice in found.get("inflight", ())), default=0)
            is_spliced_out = found.get("channel_id") == channel.channel_id and out_sat > 0
            if is_spliced_out and amount_msat > found["spendable_msat"] - 1_000 * out_sat:
                raise PaymentFailed("its pending splice-out leaves too little", [])

    async def splice(self, channel_id: str, amount_sat: int) -> None:
        method = "splicein" if amount_sat > 0 else "spliceout"
        await self.call(method, channel=channel_id, amount=str(abs(amount_sat)))

    async def splice_by_psbt(self, channel_id: str, amount_sat: int, signing_s: float) -> None:
        funds = await self.call(
            "fundpsbt",
            satoshi=f"{amount_sat + SPLICE_FEE_SAT}sat",
            feerate="normal",
            startweight=SPLICE_WEIGHT,
            excess_as_change=True,
        )
        built = await self.call(
            "splice_init",
            channel_id=channel_id,
            relative_amount=amount_sat,
            initialpsbt=funds["psbt"],
            force_feerate=True,
        )
        while not built.get("commitments_secured"):
            built = await self.call("splice_update", channel_id=channel_id, psbt=built["psbt"])
        await asyncio.sleep(signing_s)
        signed = await self.call("signpsbt", psbt=built["psbt"])
        await self.call("splice_signed", channel_id=channel_id, psbt=signed["signed_psbt"])

    async def offer(self, amount_msat: int, description: str, first_node_id: str = "") -> str:
        """Create an offer. `first_node_id`, if given, is the introduction node of its blinded paths."""
        hidden = {"fronting_nodes": [first_node_id]} if first_node_id else {}
        made = await self.call("offer", amount=f"{amount_msat}msat", description=description, **hidden)
        return str(made["bolt12"])

    async def pay_offer(self, offer: str, amount_msat: int) -> SettledPayment:
        options = {"retry_for": PAYMENT_S, "maxfee": MAX_FEE_MSAT}
        return await self._paid("xpay", invstring=offer, amount_msat=amount_msat, **options)

    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        return await self._paid("xkeysend", destination=node_id, amount_msat=amount_msat, retry_for=PAYMENT_S)

    async def _payment_call(self, method: str, **params: object) -> Json:
        try:
            return await self.call(method, **params)
        except CallUnanswered:
            raise
        except CallFailed as failed:
            raise PaymentFailed(str(failed), [], is_remote=REMOTE_FAILURE in str(failed)) from failed

    async def _paid(self, method: str, **params: object) -> SettledPayment:
        paid = await self._payment_call(method, **params)
        preimage = paid["payment_preimage"]
        payment_hash = sha256(bytes.fromhex(preimage)).hexdigest()
        return SettledPayment(payment_hash, preimage, paid["amount_sent_msat"] - paid["amount_msat"])

    async def sent(self) -> list[SentPayment]:
        return [
            SentPayment(
                payment_hash=found["payment_hash"],
                destination=found.get("destination", ""),
                amount_msat=found.get("amount_msat", 0),
                status=STATUS.get(found["status"], "pending"),
                fee_msat=found.get("amount_sent_msat", 0) - found.get("amount_msat", 0),
            )
            for found in (await self.call("listpays"))["pays"]
        ]

    async def set_fees(self, base_msat: int, ppm: int) -> None:
        await self.call("setchannel", id="all", feebase=base_msat, feeppm=ppm, enforcedelay=0)

    async def graph_ppms(self) -> set[int]:
        return {update["fee_per_millionth"] for update in (await self.call("listchannels"))["channels"]}

    async def announced_nodes(self) -> list[str]:
        """The ids of the nodes whose node_announcement it has."""
        return [node["nodeid"] for node in (await self.call("listnodes"))["nodes"] if "alias" in node]

    async def edges(self) -> list[GraphEdge]:
        """`listchannels` has one entry for each direction; merge them."""
        known: dict[str, GraphEdge] = {}
        for found in (await self.call("listchannels"))["channels"]:
            ends = min(found["source"], found["destination"]), max(found["source"], found["destination"])
            from_first = found["source"] == ends[0]
            before = known.get(found["short_channel_id"], GraphEdge(ends, (False, False))).updates
            known[found["short_channel_id"]] = GraphEdge(
                ends, (before[0] or from_first, before[1] or not from_first)
            )
        return list(known.values())


def _channel(found: Json) -> PeerChannel:
    types = {tuple(bits): kind for kind, bits in TYPES.items()}
    total_msat, local_msat = found.get("total_msat", 0), found.get("to_us_msat", 0)
    htlcs = found.get("htlcs", ())
    ways = [htlc["direction"] for htlc in htlcs]
    pending_msat = sum(htlc["amount_msat"] for htlc in htlcs)
    return PeerChannel(
        channel_id=found.get("channel_id", ""),
        node_id=found["peer_id"],
        short_channel_id=parse_scid(found.get("short_channel_id")),
        capacity_sat=total_msat // 1_000,
        local_msat=local_msat,
        remote_msat=total_msat - local_msat - pending_msat,
        usable=found["state"] in OPEN and found["peer_connected"],
        is_open=found["state"] in OPEN,
        state=found["state"],
        channel_type=types.get(tuple(found.get("channel_type", {}).get("bits", ())), "unknown"),
        announced=not found.get("private", False),
        funding=f"{found.get('funding_txid')}:{found.get('funding_outnum')}",
        offered=ways.count("out"),
        received=ways.count("in"),
        pending_msat=pending_msat,
        reserve_sat=found.get("our_reserve_msat", 0) // 1_000,
    )
