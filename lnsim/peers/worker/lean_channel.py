"""A minimal BOLT 2 channel for load generation. It tracks only the next commitments, and stores nothing.

The node at the other end sees no difference: it gets every signature, revocation and preimage that BOLT 2
requires. Only what a node does for its own safety is left out. The node's signatures are verified in one of
every `CHECKED_EVERY` commitments.
"""

from collections import deque
from collections.abc import Callable
from typing import Protocol

from msgspec.structs import replace

from node.bitcoin.commitment import CommitmentTransaction, HtlcOutput, build_commitment
from node.channel import commitments, signing, views
from node.channel.events import Add
from node.channel.model import (
    NEVER_SPLICED,
    SAT,
    Channel,
    CommitmentTotals,
    LocalCommit,
    PeerConnectivity,
    RemoteCommit,
    Revocations,
)
from node.crypto import keys as secp
from node.crypto.derivation import ChannelKeys, per_commitment_point, per_commitment_secret
from node.crypto.shachain import FIRST_INDEX
from node.errors import PeerFault
from node.wire import bolt2
from node.wire.codec import Message, Unknown, encode

CHECKED_EVERY = 16  # commitments
FEE_RESERVE = 2  # times the fee rate: what BOLT 2 has an opener keep


class LeanHtlc:
    """Its state is given by the lists and commitments that hold it."""

    __slots__ = ("amount_msat", "htlc_output", "id", "is_offered", "is_paid", "payment_hash")

    def __init__(self, number: int, htlc_output: HtlcOutput) -> None:
        """`htlc_output`: the HTLC as it is in our own commitment."""
        self.id = number
        self.is_offered = htlc_output.offered
        self.amount_msat = htlc_output.amount_msat
        self.payment_hash = htlc_output.payment_hash
        self.htlc_output = htlc_output
        self.is_paid = False


class NextCommitment:
    """The contents of one side's next commitment. `local` means ours on both sides."""

    __slots__ = ("htlcs", "is_signed", "local_msat", "remote_msat")

    def __init__(self, view: CommitmentTotals) -> None:
        self.htlcs: dict[LeanHtlc, None] = {}
        self.local_msat = view.local_msat
        self.remote_msat = view.remote_msat
        self.is_signed = True  # the newest signature covers all of it

    def enter(self, htlc: LeanHtlc) -> None:
        self.htlcs[htlc] = None
        self.is_signed = False
        if htlc.is_offered:
            self.local_msat -= htlc.amount_msat
        else:
            self.remote_msat -= htlc.amount_msat

    def leave(self, htlc: LeanHtlc) -> None:
        del self.htlcs[htlc]
        self.is_signed = False
        if htlc.is_offered is htlc.is_paid:
            self.remote_msat += htlc.amount_msat
        else:
            self.local_msat += htlc.amount_msat


class UpdateBatch:
    """Updates that wait for our signature, or for the peer's revocation after it."""

    __slots__ = ("acknowledged", "offered", "removed")

    def __init__(self) -> None:
        self.offered: list[LeanHtlc] = []
        self.acknowledged: list[LeanHtlc] = []  # the peer's, in its own commitment now
        self.removed: list[LeanHtlc] = []  # the peer's, by us


class HtlcListener(Protocol):
    """The callbacks for a lean channel's HTLCs."""

    def arrived(self, htlc: LeanHtlc, message: bolt2.UpdateAddHtlc) -> None:
        """An HTLC is irrevocably committed: `remove` it, now or later."""
        ...

    def fulfilled(self, htlc: LeanHtlc, preimage: bytes) -> None: ...
    def failed(self, htlc: LeanHtlc, reason: bytes) -> None: ...


class LeanChannel:
    """Takes over an idle, online channel, and returns it with `to_channel` once idle again. Raises PeerFault."""

    def __init__(
        self, channel: Channel, keys: ChannelKeys, holder: HtlcListener, send: Callable[[bytes], None]
    ) -> None:
        assert self.can_take_over(channel), "an HTLC on its way has a past that nobody here knows"
        self._channel, self._keys = channel, keys
        self._holder, self._send = holder, send
        self._ours, self._theirs = NextCommitment(channel.local_view), NextCommitment(channel.remote_view)
        self._sides = commitments.side(channel, local=True), commitments.side(channel, local=False)
        self._feerate = views.next_feerate_per_kw(channel, local=False)
        self._number = channel.funded.local_commit.number
        self._signed: bolt2.CommitmentSigned | None = None  # our newest commitment, unless it is the first
        self._remote = channel.funded.remote_commit
        self._remote_next: RemoteCommit | None = None
        self._point, self._next_point = channel.revocations.point, channel.revocations.next_point
        self._shachain = channel.revocations.shachain
        self._next_id, self._next_received_id = channel.next_offered_id, channel.next_received_id
        self._offered: dict[int, LeanHtlc] = {}
        self._arrived: dict[LeanHtlc, bolt2.UpdateAddHtlc] = {}  # until they are ready
        self._said, self._covered = UpdateBatch(), UpdateBatch()
        self._heard: list[LeanHtlc] = []  # what the peer added or removed since it signed
        self._waiting: deque[tuple[LeanHtlc, Add]] = deque()  # for a slot
        self._waiting_msat = 0
        slots = self._slots = channel.remote.max_accepted_htlcs
        self._least_msat = channel.remote.channel_reserve_sat * SAT + (
            views.cost_msat(channel, FEE_RESERVE * self._feerate, slots) if channel.is_opener else 0
        )

    @staticmethod
    def can_take_over(channel: Channel) -> bool:
        """Whether the channel is online, has no pending updates, and was never spliced: it signs for one funding."""
        return (
            channel.link is PeerConnectivity.ONLINE
            and channel.is_quiet
            and not (channel.offered or channel.received)
            and channel.splicing == NEVER_SPLICED
        )

    @property
    def in_flight(self) -> int:
        """The HTLCs that we have offered, and that are not resolved yet."""
        return len(self._offered)

    @property
    def commitments(self) -> tuple[int, int]:
        """How many commitments the peer has signed for us, and how many of ours it has accepted."""
        return self._number, self._remote.number

    @property
    def unsigned(self) -> int:
        """The number of offered HTLCs that no commitment_signed of ours covers yet."""
        return len(self._said.offered)

    @property
    def wants_to_sign(self) -> bool:
        return not self._theirs.is_signed and self._remote_next is None

    @property
    def is_quiet(self) -> bool:
        """Whether no HTLC is left, and both sides have signed and revoked everything."""
        sides = self._ours, self._theirs
        return self._remote_next is None and all(side.is_signed and not side.htlcs for side in sides)

    def abandoned(self) -> list[LeanHtlc]:
        """The offered HTLCs that are unresolved, to fail when the connection is lost."""
        return list(self._offered.values())

    def offer(self, event: Add) -> LeanHtlc | str:
        """Add an HTLC as soon as the peer has a slot for it, or return why it cannot be added."""
        if self._theirs.local_msat - self._waiting_msat - event.amount_msat < self._least_msat:
            return "not enough balance above reserve and fees"
        htlc_output = HtlcOutput(True, event.amount_msat, event.payment_hash, event.cltv_expiry)
        htlc = self._offered[self._next_id] = LeanHtlc(self._next_id, htlc_output)
        self._next_id += 1
        self._waiting.append((htlc, event))
        self._waiting_msat += event.amount_msat
        self._add()
        return htlc

    def _add(self) -> None:
        while self._waiting and len(self._theirs.htlcs) < self._slots:
            htlc, event = self._waiting.popleft()
            self._waiting_msat -= event.amount_msat
            self._theirs.enter(htlc)
            self._said.offered.append(htlc)
            self._say(
                bolt2.UpdateAddHtlc(
                    self._channel.channel_id,
                    htlc.id,
                    event.amount_msat,
                    event.payment_hash,
                    event.cltv_expiry,
                    event.onion,
                )
            )

    def remove(
        self, htlc: LeanHtlc, preimage: bytes | None, reason: bytes = b"", attribution: bytes | None = None
    ) -> None:
        """Settle an HTLC that is ready, or fail it."""
        htlc.is_paid = preimage is not None
        self._theirs.leave(htlc)
        self._said.removed.append(htlc)
        if preimage is not None:
            self._say(bolt2.UpdateFulfillHtlc(self._channel.channel_id, htlc.id, preimage, attribution))
        else:
            self._say(bolt2.UpdateFailHtlc(self._channel.channel_id, htlc.id, reason, attribution))

    def sign(self) -> None:
        """Send commitment_signed for all pending updates. Call it only if `wants_to_sign`."""
        number, point = self._remote.number + 1, self._next_point
        commitment = self._build(number, point, local=False)
        self._say(signing.signed(self._channel, self._keys, commitment, point))
        side = self._theirs
        self._remote_next = RemoteCommit(
            number, commitment.txid, self._feerate, side.local_msat, side.remote_msat
        )
        side.is_signed = True
        self._said, self._covered = UpdateBatch(), self._said

    def receive(self, message: Message | Unknown) -> None:
        """Process a message. Those that load does not need are ignored."""
        match message:
            case bolt2.UpdateAddHtlc():
                self._receive_add(message)
            case bolt2.UpdateFulfillHtlc(id=number, payment_preimage=preimage):
                htlc = self._receive_removal(number, is_paid=True)
                self._holder.fulfilled(htlc, preimage)
            case bolt2.UpdateFailHtlc(id=number, reason=reason):
                self._holder.failed(self._receive_removal(number, is_paid=False), reason)
            case bolt2.UpdateFailMalformedHtlc(id=number):
                self._holder.failed(self._receive_removal(number, is_paid=False), b"")
            case bolt2.CommitmentSigned():
                self._receive_signature(message)
            case bolt2.RevokeAndAck():
                self._receive_revocation(message)
            case bolt2.UpdateFee() | bolt2.Shutdown():
                raise PeerFault(f"{type(message).__name__} in the middle of a load")
            case _:
                pass

    def _receive_add(self, message: bolt2.UpdateAddHtlc) -> None:
        htlc_output = HtlcOutput(False, message.amount_msat, message.payment_hash, message.cltv_expiry)
        htlc = LeanHtlc(message.id, htlc_output)
        self._next_received_id = message.id + 1
        self._arrived[htlc] = message
        self._ours.enter(htlc)
        self._heard.append(htlc)

    def _receive_removal(self, number: int, *, is_paid: bool) -> LeanHtlc:
        htlc = self._offered.pop(number, None)
        if htlc is None:
            raise PeerFault(f"no HTLC {number} to remove")
        htlc.is_paid = is_paid
        self._ours.leave(htlc)
        self._heard.append(htlc)
        return htlc

    def _receive_signature(self, message: bolt2.CommitmentSigned) -> None:
        """Accept our next commitment, revoke the previous one, and apply the peer's updates to its commitment."""
        self._number += 1
        self._signed = message
        if self._number % CHECKED_EVERY == 0:
            self._check(message)
        self._ours.is_signed = True
        for htlc in self._heard:
            if htlc.is_offered:
                self._theirs.leave(htlc)
            else:
                self._theirs.enter(htlc)
                self._said.acknowledged.append(htlc)
        self._heard.clear()
        seed = self._keys.commitment_seed
        secret, point = (
            per_commitment_secret(seed, self._number - 1),
            per_commitment_point(seed, self._number + 1),
        )
        self._say(bolt2.RevokeAndAck(self._channel.channel_id, secret, point))
        self._add()  # the revocation comes first: with it slots are free

    def _receive_revocation(self, message: bolt2.RevokeAndAck) -> None:
        if self._remote_next is None or secp.public_key(message.per_commitment_secret) != self._point:
            raise PeerFault("a revoke_and_ack of something else")
        self._shachain = self._shachain.insert(
            FIRST_INDEX - self._remote.number, message.per_commitment_secret
        )
        self._remote, self._remote_next = self._remote_next, None
        self._point, self._next_point = self._next_point, message.next_per_commitment_point
        covered, self._covered = self._covered, UpdateBatch()
        for htlc in covered.offered:
            self._ours.enter(htlc)
        for htlc in covered.removed:
            self._ours.leave(htlc)
        for htlc in covered.acknowledged:
            self._holder.arrived(htlc, self._arrived.pop(htlc))

    def _check(self, message: bolt2.CommitmentSigned) -> CommitmentTransaction:
        """Build our newest commitment, and verify the peer's signatures for it.

        Raises if they are invalid.
        """
        point = per_commitment_point(self._keys.commitment_seed, self._number)
        commitment = self._build(self._number, point, local=True)
        commitments.check_signatures(
            self._channel, commitment, point, message.signature, message.htlc_signatures
        )
        return commitment

    def _build(self, number: int, point: bytes, *, local: bool) -> CommitmentTransaction:
        side = self._ours if local else self._theirs
        own = [htlc.htlc_output for htlc in side.htlcs]
        return build_commitment(
            self._sides[0 if local else 1],
            commitments.points(self._channel, point, local=local, has_htlcs=bool(own)),
            number,
            self._feerate,
            side.local_msat if local else side.remote_msat,
            side.remote_msat if local else side.local_msat,
            own if local else [replace(htlc_output, offered=not htlc_output.offered) for htlc_output in own],
        )

    def _say(self, message: Message) -> None:
        self._send(encode(message))

    def to_channel(self, channel: Channel) -> Channel:
        """The state as the node's own `Channel`. It must be idle, with a valid last signature."""
        assert self.is_quiet, "an HTLC on its way has a past that nobody else knows"
        local_commit = channel.local_commit
        if self._signed is not None:
            commitment, side = self._check(self._signed), self._ours
            balances = side.local_msat, side.remote_msat
            local_commit = LocalCommit(
                self._number, commitment.txid, self._feerate, *balances, self._signed.signature, b""
            )
        return replace(
            channel,
            local_commit=local_commit,
            remote_commit=self._remote,
            remote_next=None,
            revocations=Revocations(self._point, self._next_point, self._shachain),
            offered={},
            received={},
            next_offered_id=self._next_id,
            next_received_id=self._next_received_id,
            local_view=CommitmentTotals(self._ours.local_msat, self._ours.remote_msat),
            remote_view=CommitmentTotals(self._theirs.local_msat, self._theirs.remote_msat),
            unsigned_changes=False,
        )
