"""Eclair, driven over its HTTP API. Its on-chain funds are in a wallet of bitcoind."""

from base64 import b64encode
from collections.abc import Mapping, Sequence
from typing import Any

import aiohttp

from lnsim.peers.foreign.driver import (
    ANCHORS_SAT,
    MAX_POLL_S,
    SAT,
    BitcoindWalletDriver,
    GraphEdge,
    Json,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
    read_invoice,
)
from lnsim.process.api_client import CallFailed, CallUnanswered
from lnsim.process.ports import LOOPBACK
from lnsim.process.waiting import wait_until

PASSWORD = "lnsim"  # noqa: S105 - of an API on loopback, for as long as the run takes
SENT_S = 60.0
FUNDING_SAT_PER_VB = 5
FUNDING_FEE_BUDGET_SAT = 50_000  # its default, 0.1% of the capacity, is too little for several inputs
SPLICE_OUT_FEE_SAT = 910  # at its fixed feerate on regtest
COMMITMENT_WEIGHT, HTLC_WEIGHT = 1_124, 172  # BOLT 3, with anchors
# by our names; the second needs `features.zero_fee_commitments` among its settings
TYPES = {"anchors": "anchor_outputs_zero_fee_htlc_tx", "zero_fee_commitments": "zero_fee_commitments"}
WARNINGS_ONLY = """<configuration>
<appender name="out" class="ch.qos.logback.core.ConsoleAppender"><encoder><pattern>%d %msg%n</pattern></encoder></appender>
<root level="WARN"><appender-ref ref="out"/></root>
</configuration>"""


class EclairDriver(BitcoindWalletDriver):
    program = "eclair-node.sh"
    kinds = ("anchors",)  # it offers static_remotekey no more
    bitcoind = 31
    confirmations = 8
    password = PASSWORD
    start_s = 240.0  # a Java machine on a busy one

    @property
    def environment(self) -> Mapping[str, str]:
        return {"JAVA_OPTS": "-Xmx2g"}  # a limit: it takes that much only under load

    async def command(self) -> Sequence[str]:
        if not (self.directory / "eclair.conf").exists():
            await self.open_wallet()
            (self.directory / "eclair.conf").write_text(self._configuration())
        argv = [self.path, f"-Declair.datadir={self.directory}", "-Declair.allow-unsafe-startup=true"]
        return [*argv, *self.logging()]

    def logging(self) -> list[str]:
        """The arguments that set what it logs."""
        if self.is_verbose:
            return []
        if not (path := self.directory / "logback.xml").exists():
            path.write_text(WARNINGS_ONLY)
        return [f"-Dlogback.configurationFile={path}"]

    def _configuration(self) -> str:
        chain = self.bitcoin
        settings = {
            "chain": "regtest",
            "enable-kamon": "false",
            "node-alias": self.name,
            "server.binding-ip": LOOPBACK,
            "server.port": self.port,
            "api.enabled": "true",
            "api.port": self._commanded.number,
            "api.password": self.password,
            "bitcoind.host": chain.host,
            "bitcoind.rpcport": chain.port,
            "bitcoind.rpcuser": chain.user,
            "bitcoind.rpcpassword": chain.password,
            "bitcoind.wallet": self.name,
            "bitcoind.zmqblock": chain.zmq_blocks,
            "bitcoind.zmqtx": chain.zmq_transactions,
            "bitcoind.startup-locked-utxos-behavior": "unlock",
            "features.keysend": "optional",
            "relay.fees.enforcement-delay": "0 seconds",
            "channel.max-block-processing-delay": "0 seconds",
            "channel.max-htlc-value-in-flight-percent": 100,  # of what it sends, too
            "router.broadcast-interval": "1 second",
            "router.channel-spent-splice-delay": 1,  # else it routes over closed channels for 72 blocks
        }
        lines = [f'eclair.{name} = "{value}"' for name, value in settings.items()]
        # otherwise it announces a new channel's low balance as its maximum for an hour, and sends no larger
        # part
        lines.append("eclair.channel.channel-update.balance-thresholds = []")
        lines.append("eclair.blockchain-watchdog.sources = []")  # they are public servers
        return "\n".join([*lines, *(f"eclair.{setting}" for setting in self.settings)])

    async def _is_synced(self) -> bool:
        self.node_id = (await self.call("getinfo"))["nodeId"]
        return True

    async def call(self, method: str, **fields: object) -> Any:
        form = {
            name: str(value).lower() if value in (True, False) else value for name, value in fields.items()
        }
        url = f"http://{LOOPBACK}:{self._commanded.number}/{method}"
        token = b64encode(f":{self.password}".encode()).decode()
        try:
            async with self._session().post(
                url, data=form, headers={"Authorization": f"Basic {token}"}
            ) as response:
                if response.status != 200:
                    raise CallFailed(f"{self.name}: {method}: {await response.text()}")
                return await response.json(content_type=None)
        except (aiohttp.ClientError, TimeoutError) as error:
            raise CallUnanswered(f"{self.name}: {method}: {str(error) or type(error).__name__}") from error

    async def version(self) -> str:
        return f"Eclair {(await self.call('getinfo'))['version']}"

    async def height(self) -> int:
        return int((await self.call("getinfo"))["blockHeight"])

    async def connect(self, node_id: str, host: str, port: int) -> None:
        await self.call("connect", nodeId=node_id, host=host, port=port)

    async def disconnect(self, node_id: str) -> None:
        await self.call("disconnect", nodeId=node_id)

    async def connected(self, node_id: str) -> bool:
        return any(p["nodeId"] == node_id and p["state"] == "CONNECTED" for p in await self.call("peers"))

    async def open_channel(
        self, node_id: str, sat: int, push_msat: int = 0, *, kind: str = "anchors", announce: bool = True
    ) -> str:
        opened = await self.call(
            "open",
            nodeId=node_id,
            fundingSatoshis=sat,
            channelType=TYPES[kind],
            announceChannel=announce,
            pushMsat=push_msat,
            fundingFeerateSatByte=FUNDING_SAT_PER_VB,
            fundingFeeBudgetSatoshis=FUNDING_FEE_BUDGET_SAT,
        )
        if not opened.startswith("created"):
            raise CallFailed(f"{self.name}: open: {opened}")
        return str(opened)

    async def channels(self) -> list[PeerChannel]:
        return [_channel(found) for found in await self.call("channels")]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        answer = await self.call("forceclose" if force else "close", channelId=channel_id)
        if any("error" in str(text).lower() or "fail" in str(text).lower() for text in answer.values()):
            raise CallFailed(f"{self.name}: close: {answer}")

    async def invoice(self, amount_msat: int | None, description: str = "") -> str:
        amount = {} if amount_msat is None else {"amountMsat": amount_msat}
        return str((await self.call("createinvoice", description=description, **amount))["serialized"])

    async def pay(self, bolt11: str) -> SettledPayment:
        return await self._paid("payinvoice", invoice=bolt11)

    async def offer(self, amount_msat: int, description: str, first_node_id: str = "") -> str:
        """Create an offer. The introduction node of its blinded paths is `first_node_id`, or else itself."""
        hidden = {"blindedPathsFirstNodeId": first_node_id} if first_node_id else {}
        made = await self.call("createoffer", amountMsat=amount_msat, description=description, **hidden)
        return str(made["encoded"])

    async def pay_offer(self, offer: str, amount_msat: int) -> SettledPayment:
        return await self._paid("payoffer", offer=offer, amountMsat=amount_msat)

    async def _paid(self, method: str, **fields: object) -> SettledPayment:
        ended = await self.call(method, blocking=True, **fields)
        if ended["type"] != "payment-sent":
            raise PaymentFailed(ended["type"], ended.get("failures", []))
        return SettledPayment(
            ended["paymentHash"], ended["paymentPreimage"], ended["fees"], len(ended["parts"])
        )

    async def pay_over(self, channel: PeerChannel, bolt11: str) -> SettledPayment:
        """One HTLC to the channel's peer: `payinvoice` would split what does not fit."""
        route, amount_msat = f"{self.node_id},{channel.node_id}", read_invoice(bolt11).amount_msat
        begun = await self.call("sendtoroute", invoice=bolt11, nodeIds=route, amountMsat=amount_msat)
        return await self._outcome(begun["parentId"])

    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        return await self._outcome(await self.call("sendtonode", nodeId=node_id, amountMsat=amount_msat))

    async def _outcome(self, payment_id: str) -> SettledPayment:
        last: Json = {}

        async def ended() -> bool:
            for part in await self.call("getsentinfo", id=payment_id):
                last.update(part)
            return bool(last and last["status"]["type"] != "pending")

        await wait_until(ended, SENT_S, f"{self.name}: payment {payment_id}", max_pause_s=MAX_POLL_S)
        status = last["status"]
        if status["type"] != "sent":
            failures = status.get("failures", [])
            reason = "; ".join(failure["failureMessage"] for failure in failures) or status["type"]
            is_remote = any(failure["failureType"] != "Local" for failure in failures)
            raise PaymentFailed(reason, failures, is_remote=is_remote)
        return SettledPayment(last["paymentHash"], status["paymentPreimage"], status.get("feesPaid"))

    async def sent(self) -> list[SentPayment]:
        """Eclair lists only settled payments."""
        return [
            SentPayment(
                found["paymentHash"],
                found["recipientNodeId"],
                found["recipientAmount"],
                "settled",
                found["fees"],
            )
            for found in (await self.call("audit"))["sent"]
        ]

    async def set_fees(self, base_msat: int, ppm: int) -> None:
        peers = {found.node_id for found in await self.channels()}
        options = {"feeBaseMsat": base_msat, "feeProportionalMillionths": ppm}
        await self.call("updaterelayfee", nodeIds=",".join(peers), **options)

    async def graph_ppms(self) -> set[int]:
        return {update["feeProportionalMillionths"] for update in await self.call("allupdates")}

    async def splice(self, channel_id: str, amount_sat: int) -> None:
        if amount_sat > 0:
            answer = await self.call("splicein", channelId=channel_id, amountIn=amount_sat)
        else:
            # it checks this only once the channel is quiescent, and then warns its peer and hangs up
            if -amount_sat > _largest_splice_out_sat(await self.call("channel", channelId=channel_id)):
                raise CallFailed(f"{self.name}: splice: {-amount_sat} sat would not leave its reserve")
            address = await self.new_address()
            answer = await self.call(
                "spliceout", channelId=channel_id, amountOut=-amount_sat, address=address
            )
        if isinstance(answer, str):  # a refusal has the status 200 too
            raise CallFailed(f"{self.name}: splice: {answer}")

    async def announced_nodes(self) -> list[str]:
        """The ids of the nodes whose node_announcement it has."""
        return [node["nodeId"] for node in await self.call("nodes")]

    async def edges(self) -> list[GraphEdge]:
        """Join `allchannels`, which has the node ids, with `allupdates`."""
        updates = await self.call("allupdates")
        told = {(update["shortChannelId"], update["channelFlags"]["isNode1"]) for update in updates}
        return [
            GraphEdge((c["a"], c["b"]), ((scid := c["shortChannelId"], True) in told, (scid, False) in told))
            for c in await self.call("allchannels")
        ]


def _largest_splice_out_sat(found: Json) -> int:
    """It keeps its reserve or the commitment's cost, whichever is more, and not their sum."""
    commitments = found["data"].get("commitments")
    if not commitments:
        return 0
    params, latest = commitments["channelParams"], commitments["active"][0]
    spec = latest["localCommit"]["spec"]
    kept_sat = params["remoteParams"].get("initialRequestedChannelReserve_opt")
    if kept_sat is None or latest["fundingTxIndex"]:
        kept_sat = max(latest["fundingAmount"] // 100, latest["remoteCommitParams"]["dustLimit"])
    if params["localParams"]["paysCommitTxFees"]:
        weight = COMMITMENT_WEIGHT + HTLC_WEIGHT * len(spec["htlcs"])
        kept_sat = max(kept_sat, ANCHORS_SAT + weight * spec["commitTxFeerate"] // 1_000)
    return int(spec["toLocal"] // SAT - kept_sat - SPLICE_OUT_FEE_SAT)


def _channel(found: Json) -> PeerChannel:
    commitments = found["data"].get("commitments", {})
    (*_, locked) = commitments.get("active") or [{}]  # after those of pending splices
    spec = locked.get("localCommit", {}).get("spec", {})
    htlcs = [
        (htlc.get("direction"), htlc.get("add", {}).get("amountMsat", 0)) for htlc in spec.get("htlcs", ())
    ]
    ways = [way for way, _ in htlcs]
    return PeerChannel(
        channel_id=found["channelId"],
        node_id=found["nodeId"],
        short_channel_id=None,
        capacity_sat=locked.get("fundingAmount", 0),
        local_msat=spec.get("toLocal", 0),
        remote_msat=spec.get("toRemote", 0),
        usable=found["state"] == "NORMAL",
        is_open=found["state"] in ("NORMAL", "OFFLINE", "SYNCING"),
        state=found["state"],
        channel_type="zero_fee_commitments"
        if locked.get("commitmentFormat") == "zero_fee_commitments"
        else "anchors",
        announced=commitments.get("channelParams", {}).get("channelFlags", {}).get("announceChannel", False),
        funding=str(locked.get("fundingInput")),
        offered=ways.count("OUT"),
        received=ways.count("IN"),
        pending_msat=sum(msat for _, msat in htlcs),
    )
