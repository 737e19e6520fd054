"""The opponent's end of one channel: it speaks BOLT 2 for as long as it likes, and keeps every commitment."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from msgspec.structs import replace

from lnsim.chain.model import Outpoint
from lnsim.opponent.commitments import Commitment, new_commitments
from lnsim.opponent.link import REGTEST, OpponentLink
from lnsim.opponent.plan import CAPACITY_SAT, MAX_HTLCS, ChannelPlan
from lnsim.opponent.spends import OPPONENT_SCRIPT, build, wallet_output
from node.bitcoin.transaction import TxOut
from node.channel import effects as fx
from node.channel import events as ev
from node.channel.closing.model import ClosingFeerates
from node.channel.dual import opening as dual
from node.channel.dual.model import FundingParams
from node.channel.interactive.model import Contribution
from node.channel.model import SAT, Channel, ChannelLifecycle
from node.channel.opening import channel_id_of, funded, open_incoming, open_outgoing, sign_first
from node.channel.parameters import (
    ChannelAcceptanceLimits,
    LocalParams,
    OpenContext,
    OpenRequest,
)
from node.channel.step import step
from node.crypto import sphinx
from node.crypto.derivation import channel_keys
from node.wire import bolt1, bolt2
from node.wire.bolt4 import HopPayload
from node.wire.codec import Message, Unknown, encode_tlvs
from node.wire.features import ChannelType
from node.wire.ids import ChannelId

LIMITS = ChannelAcceptanceLimits(max_feerate_per_kw=1_000_000, usual_feerate_per_kw=1_000_000)
FORWARD_FEE_SAT = 1_000
SPLICE_OUT_SAT, SPLICE_WEIGHT = 300_000, 1_000
CHAIN_FEERATE_PER_KW = 2_500  # of its mutual closes and dual-funded opens


class OpponentPeer:
    """It hears of no block after the channel is open, so the channel's code never closes or claims for it."""

    def __init__(self, link: OpponentLink, plan: ChannelPlan, height: int) -> None:
        self.link, self.plan, self.node_id = link, plan, link.node_id
        self.keys = channel_keys(link.runtime.entropy(32), 0, link.secret)
        self.alias = (0x700000 << 40) + int.from_bytes(link.runtime.entropy(4), "big")
        self.commitments: dict[bytes, Commitment] = {}  # oldest first
        self.revoked_below = 0  # it has sent the secrets of its commitments below this number
        self.fulfilled_by_node: set[bytes] = set()  # payment hashes
        self.funding_script = b""  # once the node has accepted its channel
        self.is_silent = False
        self.has_node_failed = False  # the channel, by sending an error
        self.tamper: Callable[[Message], Message | None] = lambda message: message  # None withholds it
        self._channel: Channel | None = None
        self._ids: set[ChannelId] = set()  # the temporary one too
        self._contribution = Contribution()
        self._delayed: list[Message] | None = None  # while it stalls
        self._height = height
        self._is_signing_held = False
        link.listeners.append(self)

    @property
    def channel(self) -> Channel:
        assert self._channel is not None, "it is not opened yet"
        return self._channel

    @property
    def has_channel(self) -> bool:
        return self._channel is not None

    @property
    def is_usable(self) -> bool:
        is_heard = not (self.is_silent or self.has_node_failed)
        return is_heard and self.channel.is_usable and not self.channel.is_paused

    def is_revoked(self, commitment: Commitment) -> bool:
        return commitment.is_opponents and commitment.number < self.revoked_below

    async def connect(self) -> None:
        if not self.is_silent:
            await self.link.connect()

    def fall_silent(self) -> None:
        self.is_silent = self.plan.silence != "none"
        if self.plan.silence == "offline":
            self.link.disconnect()

    @property
    def is_stalling(self) -> bool:
        return self._delayed is not None

    def stall(self) -> None:
        self._delayed = []

    def resume(self) -> None:
        """It sends what it has delayed, and what it has withheld when it next connects."""
        delayed, self._delayed = self._delayed or [], None
        for message in delayed:
            self._send(message)
        if self.is_silent:
            self.link.disconnect()
            self.is_silent = False

    def open(self, temporary_id: bytes = b"", contribution: Contribution | None = None) -> None:
        """With a contribution the open is dual-funded. It never signs its inputs."""
        kind = self.plan.kind
        request = OpenRequest(
            command_id=0,
            temporary_channel_id=ChannelId(temporary_id or self.link.runtime.entropy(32)),
            funding_sat=CAPACITY_SAT,
            push_msat=0 if contribution else self.plan.node_sat * SAT,
            feerate_per_kw=self.plan.feerate_per_kw,
            announce=False,
            type=ChannelType(anchors=kind == "anchors", zero_fee=kind == "zero_fee_commitments"),
            zero_conf=self.plan.is_zero_conf,
        )
        if contribution is None:
            self._apply(*open_outgoing(request, self._context(), self.keys, LIMITS))
            return
        self._contribution, params = contribution, FundingParams(amount_sat=CAPACITY_SAT)
        self._apply(
            *dual.open_outgoing(request, self._context(), params, CHAIN_FEERATE_PER_KW, self.keys, LIMITS)
        )

    def name_funding(self, outpoint: Outpoint) -> None:
        """Send funding_created with a valid signature for any outpoint, if the node has accepted the open."""
        if not self.funding_script or self.channel.phase is not ChannelLifecycle.FUNDING_TX:
            return
        output = TxOut(CAPACITY_SAT, self.funding_script)
        made_up = build([wallet_output((self.link.secret, 0), 2 * CAPACITY_SAT)], 0, outputs=[output])
        channel = funded(self.channel, ev.FundingTxBuilt(made_up, 1), self.keys)[0]
        assert channel.funding is not None
        funding = replace(channel.funding, txid=outpoint[0], output_index=outpoint[1])
        channel = replace(channel, funding=funding, channel_id=channel_id_of(*outpoint))
        channel, signature = sign_first(channel, self.keys)
        created = bolt2.FundingCreated(self.channel.channel_id, *outpoint, signature)
        self._apply(channel, (fx.SendMessage(created),))

    def do(self, event: ev.ChannelInput) -> None:
        self._apply(*step(self.channel, event, self.keys, LIMITS))

    def offer(self, payment_hash: bytes, hop: HopPayload, cltv_delta: int) -> None:
        """Add an HTLC for the node to forward. No payee reads the rest of its onion."""
        assert hop.amt_to_forward is not None
        assert hop.outgoing_cltv_value is not None
        last = replace(hop, short_channel_id=None)
        hops = [(self.link.remote_id, encode_tlvs(hop)), (self.node_id, encode_tlvs(last))]
        onion = sphinx.build(self.link.runtime.entropy(32), hops, payment_hash)[0]
        amount_msat = hop.amt_to_forward + FORWARD_FEE_SAT * SAT
        self.do(ev.Add(0, amount_msat, payment_hash, hop.outgoing_cltv_value + cltv_delta, onion))

    def splice_out(self, feerate_per_kw: int) -> None:
        fee_sat = feerate_per_kw * SPLICE_WEIGHT // 1_000
        contribution = Contribution(outputs=(TxOut(SPLICE_OUT_SAT, OPPONENT_SCRIPT),))
        self.do(ev.StartSplice(0, -SPLICE_OUT_SAT - fee_sat, feerate_per_kw, contribution))

    def shut_down(self) -> None:
        self.do(ev.StartMutualClose(0, OPPONENT_SCRIPT, ClosingFeerates(*[CHAIN_FEERATE_PER_KW] * 3)))

    def fulfill(self, payment_hash: bytes, preimage: bytes) -> bool:
        """Returns whether the preimage was sent."""
        if self.is_silent or not self.channel.is_usable or self.channel.is_paused:
            return False
        pending = [
            h for h in self.channel.received.values() if h.payment_hash == payment_hash and not h.resolution
        ]
        for htlc in pending:
            self.do(ev.Fulfill(htlc.id, preimage))
        return bool(pending)

    def reveal(self, preimages: dict[bytes, bytes]) -> None:
        """Send update_fulfill_htlc for each pending HTLC, once the node has failed the channel."""
        for htlc in self.channel.received.values() if self.has_node_failed else ():
            if preimage := preimages.get(htlc.payment_hash):
                self.link.send(bolt2.UpdateFulfillHtlc(self.channel.channel_id, htlc.id, preimage))

    def fulfill_and_withhold(self, preimages: dict[bytes, bytes]) -> None:
        """Fulfill these and say no more, which leaves it an unrevoked commitment with them."""
        with self.one_signature():
            for payment_hash, preimage in preimages.items():
                self.fulfill(payment_hash, preimage)
        self.is_silent = True

    @contextmanager
    def one_signature(self) -> Iterator[None]:
        """For all the updates of the block."""
        self._is_signing_held = True
        yield
        self._is_signing_held = False
        self.do(ev.SignCommitment())

    # LinkListener

    def connected(self) -> None:
        if self._channel is not None:
            self.do(ev.PeerConnected(self.link.features))

    def receive(self, message: Message | Unknown) -> None:
        match message:
            case bolt2.OpenChannel() if self._channel is None:
                self._apply(*open_incoming(message, self._context(), self.keys, LIMITS))
            case (
                bolt2.ChannelMessage(channel_id=named)
                | bolt2.AcceptChannel(temporary_channel_id=named)
                | bolt2.AcceptChannel2(temporary_channel_id=named)
                | bolt2.FundingCreated(temporary_channel_id=named)
            ) if named in self._ids:
                self.do(ev.MessageReceived(message))
            case bolt1.Error(channel_id=named) if named in self._ids:
                self.has_node_failed = True
            case _:
                pass

    def disconnected(self) -> None:
        self._delayed = None
        if self._channel is not None:
            self.do(ev.PeerDisconnected())

    def _context(self) -> OpenContext:
        params = LocalParams(
            chain_hash=REGTEST,
            shutdown_script=OPPONENT_SCRIPT,
            minimum_depth=1,
            dust_limit_sat=self.plan.dust_limit_sat,
            to_self_delay=self.plan.to_self_delay,
            max_accepted_htlcs=MAX_HTLCS,
        )
        return OpenContext(
            remote_node_id=self.link.remote_id,
            params=params,
            features=self.link.features,
            alias=self.alias,
            height=self._height,
            allows_zero_conf=self.plan.is_zero_conf,
        )

    def _apply(self, channel: Channel | None, effects: fx.Effects) -> None:
        assert channel is not None, f"its own limits refuse the channel: {effects}"
        self._channel = channel
        self._ids.add(channel.channel_id)
        for commitment in list(new_commitments(channel, self.keys, self.commitments)):
            self.commitments[commitment.txid] = commitment
        for effect in effects:
            match effect:
                case fx.SendMessage(message) if self.link.is_connected and not self.is_silent:
                    self._send(message)
                case fx.BuildFundingTx(script) if channel.dual is None:
                    self.funding_script = script
                case fx.BuildFundingTx():
                    self.do(ev.Contributed(self._contribution))
                case fx.HtlcFulfilled(htlc_id):
                    self.fulfilled_by_node.add(channel.offered[htlc_id].payment_hash)
                case _:
                    pass
        if channel.wants_to_sign and not self._is_signing_held:
            self.do(ev.SignCommitment())

    def _send(self, message: Message) -> None:
        if self._delayed is not None:
            self._delayed.append(message)
            return
        if (sent := self.tamper(message)) is not None:
            self.link.send(sent)
        if isinstance(message, bolt2.RevokeAndAck) and sent == message:
            self.revoked_below = self.channel.funded.local_commit.number
