"""API schema: splicing funds into and out of channels."""

from collections.abc import Sequence
from typing import TypedDict

from node.schema.call import Permission, call
from node.schema.limits import SignedSat


class SpliceResult(TypedDict):
    """A splice transaction that was broadcast. `amount_sat` is as it was asked for, and `fee_sat` is what we pay."""

    channel_id: str
    txid: str
    output_index: int
    capacity_sat: int
    amount_sat: int
    fee_sat: int
    feerate_per_kw: int


class SplicingCalls:
    """Splicing."""

    @call(Permission.ADMIN)
    def splice(
        self,
        channel_id: str,
        amount_sat: SignedSat,
        *,
        address: str = "",
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        max_fee_sat: int | None = None,
        key: str = "",
    ) -> SpliceResult:
        """Resize a channel without closing it. Payments go on while the transaction is unconfirmed.

        A positive `amount_sat` moves that much from the wallet into our balance, and the wallet pays the fee. `coins`
        restricts its inputs to these UTXOs (TXID:OUTPUT). A negative one pays that much out of our balance, to
        `address` or else to the wallet, and our balance pays the fee too. `max_fee_sat` limits the fee; by default it
        is half of the amount. `key` is an idempotency key.

        Returns once the transaction is broadcast. After the error `outcome_unknown` we have signed and the peer has
        not, so the splice may still happen: `splices` of `channels` shows it.
        """

    @call(Permission.ADMIN)
    def bumpsplice(
        self,
        channel_id: str,
        *,
        feerate_per_kw: int | None = None,
        max_fee_sat: int | None = None,
        key: str = "",
    ) -> SpliceResult:
        """Replace a channel's unconfirmed splice by one with a higher feerate (RBF). Either may confirm.

        The feerate is by default the current estimate, and at least 1.1 sat/vB or a 24th above the last. If the peer
        began the splice, our balance pays the fee for the shared input and output. Otherwise as `splice`.
        """
