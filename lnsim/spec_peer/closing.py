"""The peer's side of a cooperative close, with `closing_complete` or with `closing_signed`."""

from msgspec.structs import replace

from lnsim.conformance.violation import PEER, BoltViolation, require
from lnsim.spec_peer.choices import Choice, Choices
from lnsim.spec_peer.commitments import NODE, Commitments
from lnsim.spec_peer.link import PeerLink
from lnsim.spec_peer.opening import draw_script
from lnsim.spec_peer.wallet import PeerWallet
from node.bitcoin.closing import (
    ClosingPayout,
    ClosingTransaction,
    ClosingVariant,
    closing_transaction,
    closing_weight,
    simple_closing_transaction,
)
from node.bitcoin.fees import script_dust_sat
from node.crypto.keys import sign, verify
from node.wire import bolt2

FEERATES_PER_KW = (253, 1_000, 10_000)
OP_RETURN_SCRIPT = b"\x6a\x06" + bytes(6)
FEE_FACTOR = 3  # by which its range or its counteroffer differs


class CloseNegotiator:
    """Every method that takes a message of the node raises BoltViolation."""

    def __init__(
        self,
        commitments: Commitments,
        link: PeerLink,
        wallet: PeerWallet,
        choices: Choices,
        *,
        is_simple: bool,
    ) -> None:
        self.is_wanted = False
        self.shutdowns: set[int] = set()  # their senders, on this connection
        self.txids: set[bytes] = set()  # of the closes that the peer has signed or agreed to
        self._commitments, self._link, self._wallet, self._choices = commitments, link, wallet, choices
        self._is_simple = is_simple
        self._upfront_script = commitments.parties[PEER].upfront_shutdown_script
        self._scripts = [b"", self._upfront_script or draw_script(choices)]
        self.has_shut_down = False  # on any connection
        self._has_begun = False
        self._offer: bolt2.ClosingComplete | bolt2.ClosingSigned | None = None  # that is not answered

    @property
    def is_at_rest(self) -> bool:
        return self._offer is None

    def roll_back(self) -> None:
        self.shutdowns.clear()
        self._has_begun, self._offer = False, None

    def proceed(self, *, is_splicing: bool) -> None:
        commitments = self._commitments
        # bolt2.shutdown.our_pending, bolt2.shutdown.our_splice, bolt2.channel_reestablish.shutdown
        may_shut_down = self.has_shut_down or not (is_splicing or commitments.has_unsigned_updates)
        if self.is_wanted and PEER not in self.shutdowns and may_shut_down:
            self.shutdowns.add(PEER)
            self.has_shut_down = True
            self._link.send(bolt2.Shutdown(commitments.channel_id, self._scripts[PEER]))
        if (
            len(self.shutdowns) < 2
            or self._has_begun
            or not commitments.is_synced
            or commitments.latest.htlcs
        ):
            return
        self._has_begun = True
        if self._is_simple:
            self._offer_simple()
        elif commitments.opener == PEER and self._offer is None:
            self._offer_legacy()

    def receive(self, message: bolt2.ChannelMessage) -> None:
        match message:
            case bolt2.Shutdown():
                self.shutdowns.add(NODE)
                self._scripts[NODE], self.is_wanted = message.scriptpubkey, True
            case bolt2.ClosingComplete() if self._is_simple:
                self._receive_complete(message)
            case bolt2.ClosingSig() if isinstance(self._offer, bolt2.ClosingComplete):
                (variant,) = (variant for variant in ClosingVariant if getattr(message, variant.value))
                self._verify(
                    [self._simple_close(PEER, self._offer, variant)], getattr(message, variant.value)
                )
                self._offer = None
            case bolt2.ClosingSigned() if not self._is_simple:
                self._receive_legacy(message)
            case _:
                raise BoltViolation(f"an unexpected {type(message).__name__}")

    def _payout(self, side: int) -> ClosingPayout:
        commitments = self._commitments
        return ClosingPayout(
            self._scripts[side], commitments.latest.balance_msat(side, commitments.fundings[0])
        )

    def _draw_fee_sat(self) -> int:
        return self._choices.random.choice(FEERATES_PER_KW) * closing_weight(self._scripts) // 1_000

    def _sign(self, close: ClosingTransaction) -> bytes:
        self.txids.add(close.txid)
        return sign(self._commitments.fundings[0].secret, close.sighash)

    def _verify(self, closes: list[ClosingTransaction], signature: bytes) -> None:
        node_key = self._commitments.fundings[0].node_key
        txids = {close.txid for close in closes if verify(node_key, close.sighash, signature)}
        require(bool(txids), "a signature for another closing transaction than the peer has")
        self.txids |= txids

    # option_simple_close

    def replace_close(self) -> None:
        """Offer another close, perhaps to another script. Only when no closing_complete can cross it."""
        if not (self._is_simple and self._has_begun and self._offer is None):
            return
        if not self._upfront_script and self._choices.takes(Choice.CHANGE_CLOSE_SCRIPT):
            is_lesser = self._payout(PEER).balance_msat < self._payout(NODE).balance_msat
            self._scripts[PEER] = OP_RETURN_SCRIPT if is_lesser else draw_script(self._choices)
        self._offer_simple()

    def _offer_simple(self) -> None:
        own, other, fee_sat = self._payout(PEER), self._payout(NODE), self._draw_fee_sat()
        if fee_sat > own.balance_sat:  # bolt2.closing_complete.our_fee
            return
        if own.balance_msat >= other.balance_msat:  # bolt2.closing_complete.our_greater_part
            variants = [ClosingVariant.CLOSER_OUTPUT_ONLY]
            if other.balance_sat >= script_dust_sat(other.script):
                variants.append(ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS)
        elif own.balance_sat - fee_sat < script_dust_sat(own.script) or (
            own.script != OP_RETURN_SCRIPT and self._choices.takes(Choice.DROP_OWN_OUTPUT)
        ):
            variants = [ClosingVariant.CLOSEE_OUTPUT_ONLY]
        else:
            variants = [ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS]
        locktime = self._choices.random.choice((0, self._wallet.height))
        offer = bolt2.ClosingComplete(
            self._commitments.channel_id, own.script, other.script, fee_sat, locktime
        )
        signatures = {
            variant.value: self._sign(self._simple_close(PEER, offer, variant)) for variant in variants
        }
        self._offer = replace(offer, **signatures)
        self._link.send(self._offer)

    def _simple_close(
        self, closer: int, offer: bolt2.ClosingComplete, variant: ClosingVariant
    ) -> ClosingTransaction:
        return simple_closing_transaction(
            self._commitments.params(self._commitments.fundings[0], PEER),
            variant,
            replace(self._payout(closer), script=offer.closer_scriptpubkey),
            replace(self._payout(1 - closer), script=offer.closee_scriptpubkey),
            fee_sat=offer.fee_satoshis,
            locktime=offer.locktime,
        )

    def _receive_complete(self, message: bolt2.ClosingComplete) -> None:
        own = self._payout(PEER)
        require(message.closee_scriptpubkey == own.script, "closing_complete for an earlier script")
        variant = ClosingVariant.CLOSEE_OUTPUT_ONLY  # bolt2.closing_complete.variant
        if own.balance_sat < script_dust_sat(own.script):
            variant = ClosingVariant.CLOSER_OUTPUT_ONLY
        elif message.closer_and_closee_outputs is not None:
            variant = ClosingVariant.CLOSER_AND_CLOSEE_OUTPUTS
        close = self._simple_close(NODE, message, variant)
        self._verify([close], getattr(message, variant.value) or bytes(64))
        self._scripts[NODE] = message.closer_scriptpubkey
        fields = message.closer_scriptpubkey, own.script, message.fee_satoshis, message.locktime
        reply = bolt2.ClosingSig(message.channel_id, *fields)
        self._link.send(replace(reply, **{variant.value: self._sign(close)}))

    # closing_signed

    def _legacy_close(self, signer: int, fee_sat: int) -> ClosingTransaction:
        params = self._commitments.params(self._commitments.fundings[0], signer)
        return closing_transaction(params, self._payout(signer), self._payout(1 - signer), fee_sat)

    def _send_legacy(self, fee_sat: int, fee_range: bolt2.FeeRange | None) -> bolt2.ClosingSigned:
        signature = self._sign(self._legacy_close(PEER, fee_sat))
        message = bolt2.ClosingSigned(self._commitments.channel_id, fee_sat, signature, fee_range)
        self._link.send(message)
        return message

    def _offer_legacy(self) -> None:
        balance_sat = self._payout(PEER).balance_sat
        fee_sat = min(self._draw_fee_sat(), balance_sat)
        ranges = (fee_sat, fee_sat), (0, min(fee_sat * FEE_FACTOR, balance_sat))
        fee_range = bolt2.FeeRange(*self._choices.random.choice(ranges))
        self._offer = self._send_legacy(
            fee_sat, None if self._choices.takes(Choice.OMIT_FEE_RANGE) else fee_range
        )

    def _receive_legacy(self, message: bolt2.ClosingSigned) -> None:
        fee_sat, offer, theirs = message.fee_satoshis, self._offer, message.fee_range
        self._verify([self._legacy_close(NODE, fee_sat)], message.signature)
        self._offer = None
        if offer is not None:  # it takes any answer to its one offer
            if fee_sat != offer.fee_satoshis:
                self._send_legacy(
                    fee_sat, offer.fee_range if isinstance(offer, bolt2.ClosingSigned) else None
                )
        elif self._commitments.opener == NODE:
            if theirs is None or self._choices.takes(Choice.OMIT_FEE_RANGE):
                self._offer = self._send_legacy(
                    min(fee_sat * FEE_FACTOR, self._payout(NODE).balance_sat), None
                )
            else:  # bolt2.closing_signed.our_choice
                chosen_sat = self._choices.random.choice((theirs.min_fee_satoshis, theirs.max_fee_satoshis))
                self._offer = self._send_legacy(chosen_sat, theirs)
        if self._offer is not None and self._offer.fee_satoshis == fee_sat:
            self._offer = None
