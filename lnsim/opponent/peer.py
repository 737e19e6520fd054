"""One of the opponent's nodes: it speaks BOLT 2 on one channel for as long as it likes, and keeps every commitment."""

import asyncio
from contextlib import suppress

from lnsim.opponent.commitments import Commitment, new_commitments
from lnsim.opponent.plan import CAPACITY_SAT, MAX_HTLCS, ChannelPlan
from lnsim.peers.swarm.connection import ConnectionHandler, LightConnection, SwarmTraffic
from node.backend.features import FEATURES, configured
from node.backend.store.identity import CHAIN_HASHES
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.model import SAT, Channel
from node.channel.opening import open_incoming, open_outgoing
from node.channel.parameters import ChannelAcceptanceLimits, LocalParams, OpenContext, OpenRequest, negotiated
from node.channel.step import step
from node.config.features import FeaturesConfig
from node.crypto.derivation import channel_keys
from node.crypto.keys import public_key
from node.peer.handshake import HandshakeInitiator
from node.runtime.runtime import Runtime
from node.wire import bolt1, bolt2
from node.wire.codec import decode, encode
from node.wire.features import ChannelType
from node.wire.ids import ChannelId, NodeId

FEATURES_CONFIG = FeaturesConfig(splicing=True, zero_fee_commitments=True)  # of both sides
OFFERED = FEATURES | configured(FEATURES_CONFIG)
NEGOTIATED = negotiated(OFFERED, OFFERED)
LIMITS = ChannelAcceptanceLimits(max_feerate_per_kw=1_000_000, usual_feerate_per_kw=1_000_000)
REGTEST = CHAIN_HASHES["regtest"]
OF_CHANNEL = (bolt2.ChannelMessage, bolt2.AcceptChannel, bolt2.FundingCreated)


class OpponentPeer(ConnectionHandler):
    """It hears of no block after the channel is open, so the channel's code never closes or claims for it."""

    def __init__(self, runtime: Runtime, plan: ChannelPlan, node_id: NodeId, address: str) -> None:
        self.plan = plan
        self.keys = channel_keys(runtime.entropy(32), 0, runtime.entropy(32))
        self.node_id = public_key(self.keys.node_secret)
        self.commitments: dict[bytes, Commitment] = {}  # oldest first
        self.revoked_below = 0  # the node has the secrets of its commitments below this number
        self.fulfilled_by_node: set[bytes] = set()  # payment hashes
        self.funding_script = b""  # once the node has accepted its channel
        self.is_silent = False
        self._runtime = runtime
        self._remote_id = node_id
        self._address = address
        self._channel: Channel | None = None
        self._connection: LightConnection | None = None
        self._height = 0
        self._is_signing_held = False
        self._has_node_failed = False  # the channel, by sending an error

    @property
    def channel(self) -> Channel:
        assert self._channel is not None, "it is not opened yet"
        return self._channel

    @property
    def is_connected(self) -> bool:
        return self._connection is not None and self._connection.ready

    def is_revoked(self, commitment: Commitment) -> bool:
        return commitment.is_opponents and commitment.number < self.revoked_below

    async def connect(self, height: int) -> None:
        """Dial the node, unless it is connected or silent. The node may be down."""
        self._height = height
        if self._connection is not None or self.is_silent:
            return
        init = encode(bolt1.Init(b"", OFFERED.to_bytes(), networks=REGTEST))
        handshake = HandshakeInitiator(self.keys.node_secret, self._runtime.entropy(32), self._remote_id)
        connection = LightConnection(self, SwarmTraffic(), handshake, init, asyncio.Future())
        with suppress(OSError):
            await self._runtime.connect(self._address, lambda: connection)
            self._connection = None if connection.ended else connection

    def fall_silent(self) -> None:
        self.is_silent = self.plan.silence != "none"
        if self.plan.silence == "offline":
            self._disconnect()

    def resume(self) -> None:
        """It sends what it has withheld when it next connects."""
        if self.is_silent:
            self._disconnect()
            self.is_silent = False

    def open(self) -> None:
        kind = self.plan.kind
        request = OpenRequest(
            command_id=0,
            temporary_channel_id=ChannelId(self._runtime.entropy(32)),
            funding_sat=CAPACITY_SAT,
            push_msat=self.plan.node_sat * SAT,
            feerate_per_kw=self.plan.feerate_per_kw,
            announce=False,
            type=ChannelType(anchors=kind == "anchors", zero_fee=kind == "zero_fee_commitments"),
        )
        self._apply(*open_outgoing(request, self._context(), self.keys, LIMITS))

    def do(self, event: ev.ChannelInput) -> None:
        self._apply(*step(self.channel, event, self.keys, LIMITS))

    def fulfill(self, payment_hash: bytes, preimage: bytes) -> bool:
        """Returns whether the preimage was sent."""
        if self.is_silent or not self.is_connected or not self.channel.is_usable or self.channel.is_paused:
            return False
        for htlc in self.channel.received.values():
            if htlc.payment_hash == payment_hash and htlc.resolution is None:
                self.do(ev.Fulfill(htlc.id, preimage))
                return True
        return False

    def reveal(self, preimages: dict[bytes, bytes]) -> None:
        """Send update_fulfill_htlc for each pending HTLC, once the node has failed the channel."""
        if self._connection is None or not self.is_connected or not self._has_node_failed:
            return
        for htlc in self.channel.received.values():
            message = bolt2.UpdateFulfillHtlc(self.channel.channel_id, htlc.id, preimages[htlc.payment_hash])
            self._connection.send([encode(message)])

    def fulfill_and_withhold(self, preimages: dict[bytes, bytes]) -> None:
        """Fulfill these under one signature and say no more, which leaves it an unrevoked commitment with them."""
        self._is_signing_held = True
        for payment_hash, preimage in preimages.items():
            self.fulfill(payment_hash, preimage)
        self._is_signing_held = False
        self.do(ev.SignCommitment())
        self.is_silent = True

    # ConnectionHandler

    def ready(self) -> None:
        if self._channel is not None:
            self.do(ev.PeerConnected(NEGOTIATED))

    def received(self, raw: bytes) -> None:
        message = decode(raw)
        if isinstance(message, bolt2.OpenChannel):
            self._apply(*open_incoming(message, self._context(), self.keys, LIMITS))
        elif isinstance(message, OF_CHANNEL) and self._channel is not None:
            self.do(ev.MessageReceived(message))
        elif isinstance(message, bolt1.Error):
            self._has_node_failed = True

    def lost(self) -> None:
        self._connection = None
        if self._channel is not None:
            self.do(ev.PeerDisconnected())

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.abort()

    def _context(self) -> OpenContext:
        params = LocalParams(
            chain_hash=REGTEST,
            shutdown_script=b"\0\x14" + bytes(20),
            minimum_depth=1,
            dust_limit_sat=self.plan.dust_limit_sat,
            to_self_delay=self.plan.to_self_delay,
            max_accepted_htlcs=MAX_HTLCS,
        )
        alias = (0x700000 << 40) + int.from_bytes(self.node_id[1:4], "big")
        return OpenContext(
            remote_node_id=self._remote_id,
            params=params,
            features=NEGOTIATED,
            alias=alias,
            height=self._height,
        )

    def _apply(self, channel: Channel | None, effects: fx.Effects) -> None:
        assert channel is not None, f"its own limits refuse the channel: {effects}"
        self._channel = channel
        for commitment in list(new_commitments(channel, self.keys, self.commitments)):
            self.commitments[commitment.txid] = commitment
        for effect in effects:
            match effect:
                case fx.SendMessage(message) if self._connection is not None and not self.is_silent:
                    self._connection.send([encode(message)])
                    if isinstance(message, bolt2.RevokeAndAck):
                        self.revoked_below = channel.funded.local_commit.number
                case fx.BuildFundingTx(script):
                    self.funding_script = script
                case fx.HtlcFulfilled(htlc_id):
                    self.fulfilled_by_node.add(channel.offered[htlc_id].payment_hash)
                case _:
                    pass
        if channel.wants_to_sign and not self._is_signing_held:
            self.do(ev.SignCommitment())
