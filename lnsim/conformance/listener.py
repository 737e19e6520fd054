"""Taps the link of a node's backend, and checks every peer message, in order, against the BOLTs."""

from collections.abc import Callable, Iterable

import msgspec
from msgspec import Struct

from lnsim.conformance.channel import ChannelChecker, SideState, TrackedHtlc, Turn, Update
from lnsim.conformance.commitment import SideParams, StaticChannelParams
from lnsim.conformance.fundings import FundingMessage, Proposal
from lnsim.conformance.violation import PEER, US, BoltViolation, require
from node.crypto.hashes import sha256
from node.link import frames
from node.link.messages import (
    CloseSession,
    HandshakeEstablished,
    HeldSessions,
    Hello,
    SessionAcks,
    SessionEnded,
    Welcome,
)
from node.wire import bolt1, bolt2, bolt7
from node.wire.codec import Message, Unknown, decode
from node.wire.features import Feature, Features

# BOLT 2, forwarding HTLCs, and BOLT 7, HTLC fees: compares incoming HTLCs with outgoing ones.
#
# They are matched by payment hash. A node's own payment has no incoming HTLC, and is not checked.

PAYMENT_HASH_OF_ADD = slice(50, 82)  # also of one that does not decode
MAX_HASHES = 100_000  # remembered; a run makes thousands


class ForwardingPolicy(Struct, frozen=True):
    """The fee and CLTV delta that the node under test requires for a forward."""

    base_msat: int
    ppm: int
    cltv_delta: int


ByHash = dict[bytes, list[tuple[ChannelChecker, TrackedHtlc]]]


class ForwardChecker:
    """Checks the node's forwards. It tracks all HTLCs by payment hash, each with its channel."""

    def __init__(
        self, asked: ForwardingPolicy, is_over: Callable[[bytes], bool], height: Callable[[], int] = int
    ) -> None:
        """`is_over`: whether the channel with this id has closed on-chain, which no message shows if the peer
        is gone.
        """
        self._asked = asked
        self._is_over = is_over
        self._height = height
        self._came: ByHash = {}
        self._went: ByHash = {}

    def came(self, dialogue: ChannelChecker, htlc: TrackedHtlc) -> None:
        if len(self._came) > MAX_HASHES:
            del self._came[next(iter(self._came))]
        _join(self._came, dialogue, htlc)

    def forget(self, payment_hash: bytes) -> None:
        """An HTLC that is not tracked has this hash, so its forwards cannot be paired."""
        self._came.pop(payment_hash, None)

    def goes(self, dialogue: ChannelChecker, htlc: TrackedHtlc) -> None:
        """The node offers an HTLC. Raises BoltViolation."""
        if htlc.payment_hash not in self._came:
            return
        went = _join(self._went, dialogue, htlc)
        live = [(where, each) for where, each in self._came[htlc.payment_hash] if where.holds(each)]
        require(bool(live), "an HTLC for one that is not there any more")
        if len(live) > 1 or len(went) > 1:  # MPP parts or retries, which cannot be paired
            return
        ((upstream, other),) = live
        require(upstream.is_committed(other), "an HTLC for one that is not irrevocably committed")
        fee_msat = self._asked.base_msat + htlc.amount_msat * self._asked.ppm // 1_000_000
        earned_msat = other.amount_msat - htlc.amount_msat
        require(earned_msat >= fee_msat, f"a forward for {earned_msat} msat, and it asks for {fee_msat}")
        blocks, wanted = other.cltv_expiry - htlc.cltv_expiry, self._asked.cltv_delta
        require(blocks >= wanted, f"a forward with {blocks} blocks between, and it wants {wanted}")

    def fails(self, htlc: TrackedHtlc) -> None:
        """The node fails back an HTLC that it may have forwarded. Raises BoltViolation."""
        came, went = self._came.get(htlc.payment_hash, []), self._went.get(htlc.payment_hash, [])
        if len(came) == len(went) == 1:
            where, other = went[0]
            is_open = where.is_open and not self._is_over(where.channel_id)
            # dust is given up when its channel ends, while its preimage may still wait in a held session
            is_paid = other.is_paid and (is_open or not (where.may_be_dust(other) or other.may_be_forgotten))
            require(not is_paid, f"a failure of HTLC {htlc.id}, and its forward was paid")
            # no force close would decide dust: once it has expired, the node gives it up to save the channel upstream
            is_given_up = where.may_be_dust(other) and self._height() > other.cltv_expiry
            is_there = is_open and where.holds(other) and where.is_signed(other) and not is_given_up
            require(not is_there, f"a failure of HTLC {htlc.id}, and its forward is still there")


def _join(
    htlcs: ByHash, dialogue: ChannelChecker, htlc: TrackedHtlc
) -> list[tuple[ChannelChecker, TrackedHtlc]]:
    """Add an HTLC, and return all with its hash.

    One that was rolled back is replaced by its retransmission.
    """
    known = [each for each in htlcs.get(htlc.payment_hash, ()) if not each[1].is_undone]
    htlcs[htlc.payment_hash] = [*known, (dialogue, htlc)]
    return htlcs[htlc.payment_hash]


SessionName = tuple[str, int]  # the frontend's, and its number there
Offer = bolt2.OpenChannel | bolt2.OpenChannel2
Acceptance = bolt2.AcceptChannel | bolt2.AcceptChannel2
FIRST_CHANNEL_MESSAGE, LAST_CHANNEL_MESSAGE = 32, 136


class TappedSession(msgspec.Struct):
    """One connection of a peer."""

    node_id: bytes
    received: int = 0  # messages are resent to a backend that may have missed them
    batching: dict[int, ChannelChecker] = {}  # by side: the channel whose batch it is sending
    fulfills: dict[int, TrackedHtlc] = {}  # by sequence number: the peer's, until they are acknowledged


class ConformanceChecker:
    """Checks the messages of all peers of one node. `complain` is called once for each violation."""

    def __init__(
        self, report_violation: Callable[[str], None], forwards: ForwardChecker | None = None
    ) -> None:
        """`forwards`: the checker of forwards, if they are to be checked."""
        self._report_violation = report_violation
        self._forwards = forwards
        self._sessions: dict[SessionName, TappedSession] = {}
        self._offers: dict[tuple[bytes, bytes], tuple[int, Offer]] = {}
        self._accepted: dict[tuple[bytes, bytes], bolt2.AcceptChannel] = {}
        self._channels: dict[bytes, ChannelChecker] = {}
        self._spoken_in: dict[bytes, SessionName] = {}  # by channel
        self._ignored: set[bytes] = set()
        self._epoch = 0
        self.node_id = b""  # of the node: it decides who signs first if both add the same amount
        self.is_confirmed: Callable[[bytes], bool] = lambda _: False  # by txid
        self.checked = 0  # commitments
        # hears each update_fail_htlc: channel, HTLC id, reason, and whether the node sent it
        self.on_failure: Callable[[bytes, int, bytes, bool], None] = lambda *_: None

    def link(self) -> "LinkTap":
        """Create the tap for a new connection of a frontend."""
        return LinkTap(self)

    def forget(self) -> None:
        """The node has lost its database, so stop checking it against the earlier state of its channels."""
        for channel_id in list(self._channels):
            self._close(channel_id)

    def ignore(self, node_id: bytes, channel_ids: Iterable[bytes]) -> None:
        """The peer breaks the protocol from now on, so its messages no longer show the state of its channels."""
        self._ignored.add(node_id)
        for channel_id in channel_ids:
            self._close(channel_id)

    # sessions

    def established(self, name: SessionName, node_id: bytes) -> None:
        self._sessions.setdefault(name, TappedSession(node_id))

    def ended(self, name: SessionName) -> None:
        self._sessions.pop(name, None)

    def acknowledged(self, name: SessionName, sequence: int) -> None:
        """The backend has stored the effects of the peer's messages up to this one."""
        if session := self._sessions.get(name):
            for number in [each for each in session.fulfills if each <= sequence]:
                session.fulfills.pop(number).may_be_forgotten = False

    def welcomed(self, epoch: int) -> None:
        """A backend accepts a frontend. A new one knows only what the last one had stored."""
        if epoch > self._epoch:
            self._epoch = epoch
            for session in self._sessions.values():
                for htlc in session.fulfills.values():
                    htlc.may_be_forgotten = True

    def heard(self, name: SessionName, sequence: int, raw: bytes) -> None:
        session = self._sessions.get(name)
        if session is not None and sequence > session.received:
            session.received = sequence
            self._message(name, session, PEER, raw)

    def said(self, name: SessionName, raw: bytes) -> None:
        session = self._sessions.get(name)
        if session is not None:
            self._message(name, session, US, raw)

    # messages

    def _message(self, name: SessionName, session: TappedSession, by: int, raw: bytes) -> None:
        node_id, number = session.node_id, int.from_bytes(raw[:2], "big")
        if node_id in self._ignored:
            if self._forwards is not None and (by, number) == (PEER, bolt2.UpdateAddHtlc.number):
                self._forwards.forget(raw[PAYMENT_HASH_OF_ADD])
            return
        if by == PEER and number == bolt7.ChannelUpdate.number:
            return  # it has waited in the frontend's gossip queue, so its place on the link says nothing
        batching = session.batching.pop(by, None)
        if (
            batching
            and batching.is_open
            and (number, raw[2:34]) != (bolt2.CommitmentSigned.number, batching.channel_id)
        ):
            self._report(batching.channel_id, node_id, by, f"a message of type {number} within a batch")
        if not FIRST_CHANNEL_MESSAGE <= number <= LAST_CHANNEL_MESSAGE and number != bolt2.Stfu.number:
            if raw[:2] == bolt1.Error.number.to_bytes(2, "big"):
                self._close(raw[2:34])  # from here on the chain decides
            return
        message = decode(raw)
        if isinstance(message, Unknown):
            return
        if isinstance(message, bolt2.UpdateFailHtlc):
            self.on_failure(message.channel_id, message.id, message.reason, by == US)
        try:
            self._rules(name, node_id, by, message)
        except BoltViolation as broken:
            channel_id = getattr(message, "channel_id", b"") or getattr(message, "temporary_channel_id", b"")
            self._report(channel_id, node_id, by, str(broken))
        dialogue = self._channels.get(raw[2:34])
        if dialogue and dialogue.is_amid_batch(by) and self._spoken_in.get(dialogue.channel_id) == name:
            session.batching[by] = dialogue

    def _report(self, channel_id: bytes, node_id: bytes, by: int, broken: str) -> None:
        self._close(channel_id)
        who = "the node" if by == US else f"peer {node_id.hex()[:8]}"
        self._report_violation(f"BOLT 2, channel {channel_id.hex()[:8]}: {who} sent {broken}")

    def _rules(self, name: SessionName, node_id: bytes, by: int, message: Message) -> None:
        match message:
            case bolt2.OpenChannel():
                self._offers[node_id, message.temporary_channel_id] = by, message
            case bolt2.OpenChannel2():
                derived = _dual_funded_id(message.revocation_basepoint, bytes(33))
                require(message.temporary_channel_id == derived, "a temporary_channel_id that is not derived")
                self._offers[node_id, message.temporary_channel_id] = by, message
            case bolt2.AcceptChannel2():
                self._begin_dual_funded(name, node_id, message)
            case bolt2.AcceptChannel():
                self._accepted[node_id, message.temporary_channel_id] = message
            case bolt2.FundingCreated():
                self._begin(node_id, message)
            case bolt2.FundingSigned():
                if dialogue := self._channels.get(message.channel_id):
                    dialogue.open(by, message.signature)
            case bolt2.ClosingSigned() | bolt2.ClosingComplete():
                self._close(message.channel_id)
            case bolt2.ChannelMessage() if dialogue := self._channels.get(message.channel_id):
                if self._spoken_in.get(message.channel_id) != name:
                    if not isinstance(message, bolt2.ChannelReestablish | bolt2.ChannelReady):
                        return  # of a connection that is over
                    self._spoken_in[message.channel_id] = name
                    dialogue.reconnect()
                if isinstance(message, bolt2.ChannelReestablish):
                    dialogue.fundings.note_confirmations(self.is_confirmed)
                self.checked += isinstance(message, bolt2.CommitmentSigned)
                assert isinstance(message, Update | Turn | FundingMessage), "the others were dealt with"
                dialogue.hear(by, message)
                self._compare(self._sessions[name], dialogue, by, message)

    def _compare(self, session: TappedSession, dialogue: ChannelChecker, by: int, message: Message) -> None:
        """Check a new or failed HTLC against those in other channels."""
        if (forwards := self._forwards) is None:
            return
        match message:
            case bolt2.UpdateAddHtlc():
                (forwards.goes if by == US else forwards.came)(dialogue, dialogue.htlcs[-1])
            case bolt2.UpdateFulfillHtlc() if by == PEER:
                if htlc := dialogue.of(US, message.id):
                    htlc.may_be_forgotten = False
                    session.fulfills[session.received] = htlc
            case bolt2.UpdateFailHtlc() | bolt2.UpdateFailMalformedHtlc() if by == US:
                if htlc := dialogue.of(PEER, message.id):
                    forwards.fails(htlc)

    def _close(self, channel_id: bytes) -> None:
        if dialogue := self._channels.pop(channel_id, None):
            dialogue.is_open = False

    def _begin(self, node_id: bytes, message: bolt2.FundingCreated) -> None:
        key = node_id, message.temporary_channel_id
        if key not in self._offers or key not in self._accepted:
            return
        (opener, offer), accept = self._offers.pop(key), self._accepted.pop(key)
        require(isinstance(offer, bolt2.OpenChannel), "funding_created for open_channel2")
        assert isinstance(offer, bolt2.OpenChannel)
        params = _channel_params(
            offer, accept, message.funding_txid, message.funding_output_index, offer.funding_satoshis
        )
        dialogue = ChannelChecker(
            params,
            _halves(opener, offer, accept),
            opener,
            offer.feerate_per_kw,
            offer.push_msat,
            lower_node_id=US if self.node_id < node_id else PEER,
        )
        self._channels[dialogue.channel_id] = dialogue
        dialogue.open(opener, message.signature)

    def _begin_dual_funded(self, name: SessionName, node_id: bytes, accept: bolt2.AcceptChannel2) -> None:
        if (key := (node_id, accept.temporary_channel_id)) not in self._offers:
            return
        opener, offer = self._offers.pop(key)
        require(isinstance(offer, bolt2.OpenChannel2), "accept_channel2 for open_channel")
        assert isinstance(offer, bolt2.OpenChannel2)
        require(accept.channel_type == offer.channel_type, "accept_channel2 with another channel_type")
        dialogue = ChannelChecker(
            _channel_params(offer, accept, b"", 0, 0),
            _halves(opener, offer, accept),
            opener,
            offer.commitment_feerate_perkw,
            offer.push_msat or 0,
            channel_id=_dual_funded_id(offer.revocation_basepoint, accept.revocation_basepoint),
            lower_node_id=US if self.node_id < node_id else PEER,
        )
        self._channels[dialogue.channel_id], self._spoken_in[dialogue.channel_id] = dialogue, name
        proposal = Proposal(
            offer.funding_satoshis, offer.funding_feerate_perkw, offer.locktime, offer.funding_pubkey
        )
        dialogue.fundings.propose(opener, proposal)
        dialogue.fundings.accept(1 - opener, accept.funding_satoshis, accept.funding_pubkey)


def _dual_funded_id(*revocation_basepoints: bytes) -> bytes:
    return sha256(b"".join(sorted(revocation_basepoints)))


def _channel_params(
    offer: Offer, accept: Acceptance, txid: bytes, index: int, sat: int
) -> StaticChannelParams:
    features = Features.from_bytes(offer.channel_type or b"")
    return StaticChannelParams(
        has_anchors=features.supports(Feature.OPTION_ANCHORS),
        is_zero_fee=features.supports(Feature.ZERO_FEE_COMMITMENTS),
        funding_txid=txid,
        funding_index=index,
        funding_sat=sat,
        opener=_party(offer),
        accepter=_party(accept),
    )


def _halves(opener: int, offer: Offer, accept: Acceptance) -> tuple[SideState, SideState]:
    one, other = (SideState(_party(each), each.first_per_commitment_point) for each in (offer, accept))
    return (one, other) if opener == US else (other, one)


def _party(said: Offer | Acceptance) -> SideParams:
    """The reserve of a dual-funded channel follows from its funding."""
    return SideParams(
        dust_limit_sat=said.dust_limit_satoshis,
        reserve_sat=said.channel_reserve_satoshis
        if isinstance(said, bolt2.OpenChannel | bolt2.AcceptChannel)
        else 0,
        htlc_minimum_msat=said.htlc_minimum_msat,
        max_in_flight_msat=said.max_htlc_value_in_flight_msat,
        max_htlcs=said.max_accepted_htlcs,
        to_self_delay=said.to_self_delay,
        funding=said.funding_pubkey,
        revocation=said.revocation_basepoint,
        payment=said.payment_basepoint,
        delayed=said.delayed_payment_basepoint,
        htlc=said.htlc_basepoint,
    )


class LinkTap:
    """Decodes both directions of one link from its bytes."""

    def __init__(self, neighbour: ConformanceChecker) -> None:
        self._neighbour = neighbour
        self._frontend_id = ""
        self._in, self._out = frames.FrameReader(), frames.FrameReader()

    def heard(self, data: bytes) -> None:
        """Bytes from the frontend to the backend."""
        for kind, body in self._in.receive(data):
            if kind == frames.PEER:
                number, sequence, raw = frames.split_peer(body)
                self._neighbour.heard((self._frontend_id, number), sequence, raw)
            elif kind == frames.CONTROL:
                match frames.decode_to_backend(body):
                    case Hello(frontend_id=frontend_id):
                        self._frontend_id = frontend_id
                    case HeldSessions(sessions=held):
                        for each in held:
                            self._neighbour.established((self._frontend_id, each.number), each.node_id)
                    case SessionEnded(number, _):
                        self._neighbour.ended((self._frontend_id, number))

    def said(self, data: bytes) -> None:
        """Bytes from the backend to the frontend."""
        for kind, body in self._out.receive(data):
            if kind == frames.PEER:
                number, _, raw = frames.split_peer(body)
                self._neighbour.said((self._frontend_id, number), raw)
            elif kind == frames.CONTROL:
                match frames.decode_to_frontend(body):
                    case SessionAcks(acks=acks):
                        for number, sequence in acks:
                            self._neighbour.acknowledged((self._frontend_id, number), sequence)
                    case Welcome(epoch=epoch):
                        self._neighbour.welcomed(epoch)
                    case HandshakeEstablished(session=number, node_id=node_id):
                        self._neighbour.established((self._frontend_id, number), node_id)
                    case CloseSession(session=number):  # messages still in transit are not delivered
                        self._neighbour.ended((self._frontend_id, number))
