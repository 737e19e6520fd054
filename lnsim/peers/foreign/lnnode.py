"""Our own node as `lnnode standalone`, behind the interface of the other implementations."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from lnsim.peers.foreign.driver import (
    PAYMENT_S,
    BitcoindAccess,
    GraphEdge,
    NodeDriver,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
    parse_scid,
)
from lnsim.process.api_client import CallFailed, NodeApiClient, calls
from lnsim.process.process import command
from node.inputs.yaml_files import parse_yaml
from node.schema.channels import ChannelDetails
from node.schema.payments import PaymentOutcome

FLUSH_INTERVAL_S = 0.2  # of gossip
HOLD_BLOCKS = 80  # the CLTV delta of a hold invoice, as LND's


class LnnodeDriver(NodeDriver):
    """Its `settings` are paths in the backend's configuration, each with a YAML value."""

    program = "lnnode"
    chooses_channel = True

    def __init__(self, path: str, name: str, directory: Path, bitcoind: BitcoindAccess) -> None:
        super().__init__(path, name, directory, bitcoind)
        self._client = NodeApiClient(f"unix:{directory / 'api.sock'}")
        self._api = calls(self._client)

    async def command(self) -> Sequence[str]:
        chain = self.bitcoin
        backend: dict[str, Any] = {
            "data_dir": str(self.directory),
            "alias": self.name,
            "flush_interval_s": FLUSH_INTERVAL_S,
            "log": {"level": "info" if self.is_verbose else "warning"},
            "wallet": {"kind": "builtin"},
            "bitcoind": {
                "url": f"http://{chain.host}:{chain.port}",
                "user": chain.user,
                "password": chain.password,
                "zmq": chain.zmq_blocks,
            },
        }
        for setting in self.settings:
            path, _, value = setting.partition("=")
            *sections, key = path.split(".")
            section = backend
            for name in sections:
                section = section.setdefault(name, {})
            section[key] = parse_yaml(value, setting)
        file = self.directory.with_suffix(".yaml")
        file.write_bytes(
            msgspec.json.encode({"listen": f"{self.host}:{self.port}", "backend": backend}, enc_hook=str)
        )
        return [*command(self.program), "standalone", str(file)]

    async def _is_synced(self) -> bool:
        self.node_id = (await self._api.getinfo())["node_id"]
        return True

    async def version(self) -> str:
        return f"lnnode {(await self._api.getinfo())['version']}"

    async def height(self) -> int:
        return (await self._api.getinfo())["block_height"]

    async def new_address(self) -> str:
        return (await self._api.newaddress())["address"]

    async def wallet_sat(self) -> int:
        balance = await self._api.wallet()
        return balance["confirmed_sat"] + balance["unconfirmed_sat"]

    async def connect(self, node_id: str, host: str, port: int) -> None:
        await self._api.connect(node_id=node_id, address=f"{host}:{port}")

    async def disconnect(self, node_id: str) -> None:
        await self._api.disconnect(node_id=node_id)

    async def connected(self, node_id: str) -> bool:
        return any(peer["node_id"] == node_id and peer["connected"] for peer in await self._api.peers())

    async def open_channel(
        self, node_id: str, sat: int, push_msat: int = 0, *, kind: str = "anchors", announce: bool = True
    ) -> str:
        opened = await self._api.open(
            node_id=node_id, funding_sat=sat, push_msat=push_msat, channel_type=kind, announce=announce
        )
        return opened["channel_id"]

    async def channels(self) -> list[PeerChannel]:
        return [_channel(details) for details in await self._api.channeldetails()]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        if force:
            await self._api.forceclose(channel_id=channel_id)
        else:
            await self._api.close(channel_id=channel_id)

    async def splice(self, channel_id: str, amount_sat: int) -> None:
        await self._api.splice(channel_id=channel_id, amount_sat=amount_sat)

    async def invoice(self, amount_msat: int | None, description: str = "") -> str:
        return (await self._api.invoice(amount_msat=amount_msat, description=description))["bolt11"]

    async def hold_invoice(self, amount_msat: int, description: str, payment_hash: str) -> str:
        made = await self._api.invoice(
            amount_msat=amount_msat,
            description=description,
            hold=True,
            payment_hash=payment_hash,
            min_final_cltv_expiry_delta=HOLD_BLOCKS,
        )
        return made["bolt11"]

    async def settle(self, preimage: str) -> None:
        await self._api.settle(preimage=preimage)

    async def cancel(self, payment_hash: str) -> None:
        await self._api.cancel(payment_hash=payment_hash)

    async def pay(self, bolt11: str) -> SettledPayment:
        return _settled(await self._api.pay(bolt11=bolt11, timeout_s=PAYMENT_S))

    async def pay_over(self, channel: PeerChannel, bolt11: str) -> SettledPayment:
        return _settled(
            await self._api.pay(
                bolt11=bolt11, out_channel=channel.channel_id, max_parts=1, timeout_s=max(1.0, self.route_s)
            )
        )

    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        return _settled(
            await self._api.keysend(node_id=node_id, amount_msat=amount_msat, timeout_s=PAYMENT_S)
        )

    async def sent(self) -> list[SentPayment]:
        return [
            SentPayment(
                payment["payment_hash"],
                payment["destination"],
                payment["amount_msat"],
                "pending" if payment["status"] == "running" else payment["status"],
                payment["fee_msat"],
            )
            for payment in await self._api.payments()
        ]

    async def set_fees(self, base_msat: int, ppm: int) -> None:
        await self._api.setfees(base_msat=base_msat, ppm=ppm)

    async def graph_ppms(self) -> set[int]:
        ppms = set[int]()
        for channel in (await self._api.graph())["channels"]:
            details = await self._api.graphchannel(short_channel_id=channel["short_channel_id"])
            ppms |= {policy["ppm"] for policy in details["terms"] if policy}
        return ppms

    async def edges(self) -> list[GraphEdge]:
        return [
            GraphEdge((edge["node_1"], edge["node_2"]), (bool(edge["updates"][0]), bool(edge["updates"][1])))
            for edge in (await self._api.graph())["channels"]
        ]


def _settled(outcome: PaymentOutcome) -> SettledPayment:
    if outcome["status"] == "failed":
        raise PaymentFailed(outcome["reason"], [])
    if outcome["preimage"] is None:
        raise CallFailed(f"payment {outcome['payment_hash'][:8]} is {outcome['status']}")
    return SettledPayment(outcome["payment_hash"], outcome["preimage"], outcome["fee_msat"], outcome["parts"])


def _channel(details: ChannelDetails) -> PeerChannel:
    return PeerChannel(
        channel_id=details["channel_id"],
        node_id=details["node_id"],
        short_channel_id=parse_scid(details["short_channel_id"]),
        capacity_sat=details["capacity_sat"],
        local_msat=details["local_msat"],
        remote_msat=details["remote_msat"],
        usable=details["usable"],
        is_open=details["phase"] == "normal",
        state=" ".join(filter(None, (details["state"], details["status"], details["failure"]))),
        channel_type=details["type"],
        announced=details["announce"],
        funding=details["funding_outpoint"] or "",
        offered=details["offered"],
        received=details["received"],
        pending_msat=details["offered_msat"] + details["received_msat"],
        reserve_sat=details["local_limits"]["reserve_sat"],
        spendable_msat=details["spendable_msat"],
    )
