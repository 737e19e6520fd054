"""Electrum's daemon, driven over JSON-RPC, with the chain server, gossip feed and proxy that it needs."""

import asyncio
import contextlib
import json
import secrets
import struct
from collections.abc import AsyncIterator, Mapping, Sequence
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any, NoReturn

from msgspec import Struct

from lnsim.chain.model import COIN
from lnsim.peers.foreign.driver import (
    SAT,
    BitcoindAccess,
    GraphEdge,
    Json,
    NodeDriver,
    PaymentFailed,
    PeerChannel,
    SentPayment,
    SettledPayment,
    parse_scid,
)
from lnsim.peers.foreign.electrum_server import ElectrumServer
from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from lnsim.peers.swarm.light_peers import FEATURES, SECRET_SIZE
from lnsim.peers.swarm.sync import EVER
from lnsim.process.api_client import CallFailed, CallUnanswered, ChainRpcClient
from lnsim.process.ports import LOOPBACK
from lnsim.process.waiting import wait_until
from node.errors import ErrorCode
from node.peer.handshake import HandshakeInitiator
from node.wire import bolt1, bolt7
from node.wire.codec import encode, message_type

# A SOCKS 4 proxy on loopback, which cuts the connections of a node that has no disconnect call.

REQUEST = struct.Struct(">2sHI")  # version and command, port, address; a user's name follows
CONNECT = b"\x04\x01"
GRANTED = b"\x00\x5a" + bytes(6)
MAX_READ_BYTES = 1 << 16  # at once: the largest message of BOLT 8


class LoopbackProxy:
    """A SOCKS proxy that connects only to this machine, whatever addresses the gossip names."""

    def __init__(self) -> None:
        self._server: asyncio.Server | None = None
        self._ports: dict[asyncio.StreamWriter, int] = {}  # where each client's connection leads

    async def start(self) -> int:
        """Start listening, and return the port."""
        self._server = await asyncio.start_server(self._serve, LOOPBACK, 0)
        return int(self._server.sockets[0].getsockname()[1])

    def cut(self, port: int) -> None:
        """Close all connections to this port."""
        for client, leads_to in self._ports.items():
            if leads_to == port:
                client.close()

    def close(self) -> None:
        if self._server is not None:
            self._server.close()
        for client in self._ports:
            client.close()

    async def _serve(self, asked: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client), contextlib.suppress(OSError, EOFError, asyncio.LimitOverrunError):
            command, port, number = REQUEST.unpack(await asked.readexactly(REQUEST.size))
            await asked.readuntil(b"\0")
            if command != CONNECT or not IPv4Address(number).is_loopback:
                return
            answered, server = await asyncio.open_connection(str(IPv4Address(number)), port)
            client.write(GRANTED)
            self._ports[client] = port
            try:
                await asyncio.gather(_pass_on(asked, server), _pass_on(answered, client))
            finally:
                del self._ports[client]


async def _pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while (data := await reader.read(MAX_READ_BYTES)) and not writer.is_closing():
            writer.write(data)
            await writer.drain()


# A light peer that requests all gossip from one node, and relays it unchanged to another that cannot.
#
# Electrum 4.3 compresses its queries with zlib, which BOLT 7 has since forbidden. It does validate and accept
# unsolicited gossip.

AGAIN_S = 1.0
HANDSHAKE_S = 10.0
GOSSIP = frozenset(
    kind.number for kind in (bolt7.ChannelAnnouncement, bolt7.NodeAnnouncement, bolt7.ChannelUpdate)
)


class PeerAddress(Struct, frozen=True):
    node_id: str
    host: str
    port: int


class GossipFeedHandler(ConnectionHandler):
    def __init__(self, over: asyncio.Event, onward: LightConnection | None = None) -> None:
        self.over = over
        self.onward = onward

    def received(self, raw: bytes) -> None:
        if self.onward is None or message_type(raw) not in GOSSIP:
            return
        if self.onward.writable:
            self.onward.send((raw,))
        else:  # nothing is queued, since everything is requested again
            self.over.set()

    def lost(self) -> None:
        self.over.set()


async def feed(source: PeerAddress, fed: PeerAddress, chain_hash: bytes) -> NoReturn:
    """Relay gossip until cancelled. Starts over whenever either connection is lost."""
    while True:
        over = asyncio.Event()
        with contextlib.suppress(OSError):  # it is offline just now
            async with (
                _dialled(fed, GossipFeedHandler(over)) as onward,
                _dialled(source, GossipFeedHandler(over, onward)) as asking,
            ):
                asking.send((encode(bolt7.GossipTimestampFilter(chain_hash, 0, EVER)),))
                await over.wait()
        await asyncio.sleep(AGAIN_S)


@contextlib.asynccontextmanager
async def _dialled(node: PeerAddress, end: GossipFeedHandler) -> AsyncIterator[LightConnection]:
    """A connection that has exchanged init, or is already lost. Raises OSError."""
    loop = asyncio.get_running_loop()
    secret, ephemeral = secrets.token_bytes(SECRET_SIZE), secrets.token_bytes(SECRET_SIZE)
    handshake = HandshakeInitiator(secret, ephemeral, bytes.fromhex(node.node_id))
    settled = loop.create_future()
    connection = LightConnection(
        end, SwarmTraffic(), handshake, encode(bolt1.Init(b"", FEATURES.to_bytes())), settled
    )
    try:
        async with asyncio.timeout(HANDSHAKE_S):
            await loop.create_connection(lambda: connection, node.host, node.port)
            await settled
        yield connection
    finally:
        connection.abort()


USER = "lnsim"
CONNECT_S = 20.0
PARTS_S = 30.0  # from the first part of a payment that is settled to the last
TO_SELF_DELAY = 144  # its own week is more blocks than a run mines to settle a close
FEES_KEPT_SAT = 100_000  # it reckons with twice the commitment's fee, at 180 sat/vB on regtest
CLOSED = frozenset({"CLOSED", "REDEEMED"})
IN_FLIGHT = 4  # the status of an invoice


class ElectrumDriver(NodeDriver):
    """One wallet with Lightning. `lnsim.scenario.foreign` rejects scenarios that it cannot run."""

    program = "electrum"
    kinds = ("static_remotekey",)
    within_msat = SAT - 1

    def __init__(self, path: str, name: str, directory: Path, bitcoind: BitcoindAccess) -> None:
        super().__init__(path, name, directory, bitcoind)
        self._password = secrets.token_hex(16)
        self._rpc = ChainRpcClient(f"http://{self.host}:{self._commanded.number}", USER, self._password)
        self._server = ElectrumServer(bitcoind.wallet(None))
        self._proxy = LoopbackProxy()
        self._dialled: dict[str, int] = {}  # ports, by node id
        self._feed: asyncio.Task[None] | None = None
        self._opening = asyncio.Lock()  # two opens at once would take the same coin

    @property
    def environment(self) -> Mapping[str, str]:
        return {"HOME": str(self.directory)}

    async def command(self) -> Sequence[str]:
        settings = {
            "config_version": 3,  # an older one makes it rewrite the server's address to TLS
            "server": f"{self.host}:{await self._server.start()}:t",
            "oneserver": True,
            "auto_connect": False,
            "proxy": f"socks4:{self.host}:{await self._proxy.start()}",
            "rpcsock": "tcp",
            "rpchost": self.host,
            "rpcport": self._commanded.number,
            "rpcuser": USER,
            "rpcpassword": self._password,
            "lightning_listen": f"{self.host}:{self.port}",
            "lightning_to_self_delay": TO_SELF_DELAY,
            "use_gossip": True,  # or it would want a trampoline
            "check_updates": False,
        }
        (self.directory / "regtest").mkdir()
        (self.directory / "regtest/config").write_text(json.dumps(settings))
        return [self.path, "--regtest", "-v", "-D", str(self.directory), "daemon"]

    async def leave(self) -> None:
        if self._feed is not None:
            self._feed.cancel()
            await asyncio.wait((self._feed,))
        self._proxy.close()
        await self._server.close()
        await super().leave()

    async def _is_synced(self) -> bool:
        info = await self._call("getinfo")
        if not self.node_id:
            await self._call("create")
            await self._call("load_wallet")
            self.node_id = (await self._call("nodeid")).partition("@")[0]
        return bool(info["connected"])

    async def _call(self, method: str, **arguments: object) -> Any:
        return await self._rpc.request(method, arguments)

    async def version(self) -> str:
        return f"Electrum {await self._call('version')}"

    async def height(self) -> int:
        """Its height, less one while it has the header but its wallet has not synced the block."""
        height = int((await self._call("getinfo"))["blockchain_height"])
        return height if await self._call("is_synchronized") else height - 1

    async def new_address(self) -> str:
        return str(await self._call("createnewaddress"))

    async def wallet_sat(self) -> int:
        balance = await self._call("getbalance")
        return sum(int(Decimal(balance.get(kind, 0)) * COIN) for kind in ("confirmed", "unconfirmed"))

    async def connect(self, node_id: str, host: str, port: int) -> None:
        """Connect. The first node that it dials becomes its source of gossip."""
        self._dialled[node_id] = port
        if self._feed is None:
            source, fed = PeerAddress(node_id, host, port), PeerAddress(self.node_id, self.host, self.port)
            chain_hash = self._server.index.blocks[0].hash
            self._feed = asyncio.create_task(feed(source, fed, chain_hash), name=f"gossip for {self.name}")

        async def is_through() -> bool:
            await self._call("add_peer", connection_string=f"{node_id}@{host}:{port}")
            return await self.connected(node_id)

        await wait_until(is_through, CONNECT_S, f"{self.name}: a connection to {node_id}")

    async def disconnect(self, node_id: str) -> None:
        """Cut the connection at the proxy, since Electrum has no disconnect call."""
        if node_id not in self._dialled:
            raise CallFailed(f"{self.name}: only what it has dialled itself can be cut")
        self._proxy.cut(self._dialled[node_id])

    async def connected(self, node_id: str) -> bool:
        return any(p["node_id"] == node_id and p["initialized"] for p in await self._call("list_peers"))

    async def open_channel(
        self,
        node_id: str,
        sat: int,
        push_msat: int = 0,
        *,
        kind: str = "static_remotekey",
        announce: bool = False,
    ) -> str:
        assert kind in self.kinds
        assert not announce
        amounts = {"amount": _in_coins(sat * SAT), "push_amount": _in_coins(push_msat)}
        async with self._opening:
            return str(await self._call("open_channel", connection_string=node_id, **amounts))

    async def channels(self) -> list[PeerChannel]:
        return [
            _channel(found, self._server.index.output_sat(found["channel_point"]))
            for found in await self._call("list_channels")
            if found["type"] == "CHANNEL" and found["state"] not in CLOSED
        ]

    async def close(self, channel_id: str, *, force: bool = False) -> None:
        """Returns once the closing transaction is out."""
        points = {channel.channel_id: channel.funding for channel in await self.channels()}
        if channel_id not in points:
            raise CallFailed(
                f"{self.name}: no such channel: {channel_id}", error_code=ErrorCode.CHANNEL_NOT_FOUND
            )
        await self._call("close_channel", channel_point=points[channel_id], force=force)

    async def invoice(self, amount_msat: int | None, description: str = "") -> str:
        """Each unpaid invoice uses up an address, so `force` is set to create more."""
        made = await self._call(
            "add_request", amount=_in_coins(amount_msat or 0), memo=description, force=True
        )
        return str(made["lightning_invoice"])

    async def pay(self, bolt11: str) -> SettledPayment:
        paid = await self._call("lnpay", invoice=bolt11)
        if paid["success"]:
            return SettledPayment(
                paid["payment_hash"], paid["preimage"], await self._fee_msat(paid["payment_hash"])
            )
        # It would avoid a channel that failed once for an hour, which is longer than a run.
        await self._call("clear_ln_blacklist")
        await self._call("reset_liquidity_hints")
        reason = paid["log"][-1][-1].lower() if paid["log"] else "no route"
        raise PaymentFailed(reason, [{"log": line} for line in paid["log"]])

    async def _fee_msat(self, payment_hash: str) -> int:
        """A settled payment's fee. Raises CallUnanswered, so that the payment is not taken for failed."""
        fees_msat: dict[str, int] = {}

        async def is_told() -> bool:
            fees_msat.update(await self._fees_msat())
            return payment_hash in fees_msat

        try:
            await wait_until(is_told, PARTS_S, f"{self.name}: the fee of a payment")
        except CallFailed as error:
            raise CallUnanswered(str(error)) from error
        return fees_msat[payment_hash]

    async def _fees_msat(self) -> dict[str, int]:
        """Fees by payment hash.

        Only its history has them, and they are negative while parts are in flight.
        """
        return {
            each["payment_hash"]: each["fee_msat"]
            for each in await self._call("lightning_history")
            if each["type"] == "payment" and each["fee_msat"] is not None and each["fee_msat"] >= 0
        }

    async def keysend(self, node_id: str, amount_msat: int) -> SettledPayment:
        raise CallFailed("Electrum has no keysend; pay an invoice")

    async def sent(self) -> list[SentPayment]:
        invoices, fees_msat = await self._call("list_invoices"), await self._fees_msat()
        return [_sent(each, fees_msat.get(each["invoice_id"])) for each in invoices]

    async def edges(self) -> list[GraphEdge]:
        return [
            GraphEdge((edge["node1_id"], edge["node2_id"]), (bool(edge["policy1"]), bool(edge["policy2"])))
            for edge in (await self._call("dumpgraph"))["channels"]
        ]


def _in_coins(msat: int) -> str:
    """The amount in BTC.

    Raises CallFailed for a fraction of a satoshi, which Electrum would silently drop.
    """
    if msat % SAT:
        raise CallFailed(f"Electrum takes whole satoshis, not {msat} msat")
    return f"{Decimal(msat // SAT) / COIN:f}"


def _sent(invoice: Json, fee_msat: int | None) -> SentPayment:
    unsettled = "pending" if invoice["status"] == IN_FLIGHT else "failed"
    status = unsettled if fee_msat is None else "settled"
    return SentPayment(invoice["invoice_id"], "", invoice["amount_msat"], status, fee_msat or 0)


def _channel(found: Json, funding_sat: int | None) -> PeerChannel:
    """Electrum reports no capacity, balances that are rounded down and include HTLCs, and only HTLC sums."""
    capacity_sat = funding_sat or found["local_balance"] + found["remote_balance"]
    offered_sat, received_sat = found["local_unsettled_sent"], found["remote_unsettled_sent"]
    return PeerChannel(
        channel_id=found["channel_id"],
        node_id=found["remote_pubkey"],
        short_channel_id=parse_scid(found["short_channel_id"]),
        capacity_sat=capacity_sat,
        local_msat=(found["local_balance"] - offered_sat) * SAT,
        remote_msat=(capacity_sat - found["local_balance"] - received_sat) * SAT,
        usable=found["state"] == "OPEN" and found["peer_state"] == "GOOD",
        is_open=found["state"] == "OPEN",
        state=f"{found['state']} {found['peer_state']}",
        channel_type="static_remotekey",
        announced=False,
        funding=found["channel_point"],
        offered=min(offered_sat, 1),
        received=min(received_sat, 1),
        pending_msat=(offered_sat + received_sat) * SAT,
        fees_kept_msat=FEES_KEPT_SAT * SAT,
    )
