"""API schema: opening channels, with the node's wallet or by PSBT."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

from msgspec import Meta, Struct

from node.schema.call import Empty, Permission, call
from node.schema.limits import MAX_ACCEPTED_HTLCS, MAX_FEE, MAX_MSAT, MAX_SAT, MIN_DUST_LIMIT_SAT

MAX_DELAY_BLOCKS = 2_016  # peers refuse more
MAX_LABEL = 500  # characters of a memo or a label


class ChannelOptions(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Values for one new channel that replace the configured ones."""

    htlc_minimum_msat: Annotated[int, Meta(ge=0, le=MAX_MSAT)] | None = None
    max_htlc_value_in_flight_msat: Annotated[int, Meta(ge=1, le=(1 << 63) - 1)] | None = None
    max_accepted_htlcs: Annotated[int, Meta(ge=1, le=MAX_ACCEPTED_HTLCS)] | None = None
    to_self_delay: Annotated[int, Meta(ge=1, le=MAX_DELAY_BLOCKS)] | None = None
    reserve_sat: Annotated[int, Meta(ge=MIN_DUST_LIMIT_SAT, le=MAX_SAT)] | None = None
    max_to_self_delay: Annotated[int, Meta(ge=1, le=MAX_DELAY_BLOCKS)] | None = None
    close_address: str = ""
    base_msat: Annotated[int, Meta(ge=0, le=MAX_FEE)] | None = None
    ppm: Annotated[int, Meta(ge=0, le=MAX_FEE)] | None = None
    memo: Annotated[str, Meta(max_length=MAX_LABEL)] = ""
    lnd_defaults: bool = False
    cltv_delta: Annotated[int, Meta(ge=1, le=MAX_DELAY_BLOCKS)] | None = None
    min_forward_msat: Annotated[int, Meta(ge=0, le=MAX_MSAT)] | None = None
    max_forward_msat: Annotated[int, Meta(ge=1, le=MAX_MSAT)] | None = None
    inbound_discount_base_msat: Annotated[int, Meta(ge=0, le=MAX_FEE)] | None = None
    inbound_discount_ppm: Annotated[int, Meta(ge=0, le=MAX_FEE)] | None = None


if TYPE_CHECKING:  # programs also pass it as a dict, and msgspec decodes no union of the two
    OptionsArgument = ChannelOptions | dict[str, Any]
else:
    OptionsArgument = ChannelOptions


class ChannelRequest(Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """One channel of a batch open. Its fields are the arguments of `open`."""

    node_id: str
    funding_sat: Annotated[int, Meta(ge=0, le=MAX_SAT)]
    push_msat: Annotated[int, Meta(ge=0, le=MAX_MSAT)] = 0
    announce: bool = True
    channel_type: str | None = None
    scid_alias: bool = False
    options: ChannelOptions | None = None
    zero_conf: bool = False


class OpenResult(TypedDict):
    """The channels of a funding transaction that was broadcast."""

    channel_id: str
    funding_txid: str
    channel_ids: list[str]


class PsbtOutput(TypedDict):
    """A funding output that the external wallet has to pay. `channel_id` is the channel's temporary id."""

    node_id: str
    address: str | None
    sat: int
    channel_id: str


class PsbtOpen(TypedDict):
    """An open that waits for a signed PSBT."""

    open_id: str
    outputs: list[PsbtOutput]
    psbt: str
    expires_s: int


class OpeningCalls:
    """Opening channels."""

    @call(Permission.ADMIN)
    def open(
        self,
        node_id: str,
        funding_sat: int | None,
        *,
        push_msat: int = 0,
        announce: bool = True,
        channel_type: str | None = None,
        scid_alias: bool = False,
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        options: OptionsArgument | None = None,
        zero_conf: bool = False,
    ) -> OpenResult:
        """Open a channel with a connected peer. It becomes usable once the funding transaction has confirmed.

        With `funding_sat: null`, it gets all that the wallet has beyond the anchor reserve, up to the largest channel
        allowed. `feerate_per_kw` is the funding feerate. `coins` restricts the inputs to these UTXOs (TXID:OUTPUT),
        and `min_confirmations` to confirmed ones. `key` is an idempotency key. With `zero_conf`, the channel is
        usable at once; the peer must trust this node for that, or it refuses. With `features.dual_funding` and a
        peer that supports it, the channel is dual-funded, and the peer may add funds of its own.

        `channel_type` is `anchors`, `static_remotekey` or `zero_fee_commitments`. The default is the last where both
        nodes have it switched on and the channel cannot be zero-conf, and otherwise `anchors` where the peer has them.

        `options` replace the configured values for this channel. Its limits, delay and reserve bind the peer;
        `max_to_self_delay` is the longest delay that we accept in return. `close_address` is the only address that a
        cooperative close can pay us to. `base_msat`, `ppm`, `cltv_delta`, the forward sizes and the inbound discounts
        are the channel's routing policy, from its first `channel_update` on. With `lnd_defaults`,
        the delay, the in-flight limit and the smallest forward are LND's defaults where those are stricter.
        """

    @call(Permission.ADMIN)
    def openmany(
        self,
        *,
        channels: Sequence[ChannelRequest],
        feerate_per_kw: int | None = None,
        coins: Sequence[str] | None = None,
        key: str = "",
        min_confirmations: int = 0,
        label: str = "",
    ) -> OpenResult:
        """Open several channels with one funding transaction (batch open). Either all open or none does.

        The other arguments, and the fields of each channel, are as for `open`. `label` is for the transaction.
        """

    @call(Permission.ADMIN)
    def bumpopen(
        self, channel_id: str, feerate_per_kw: int, *, max_fee_sat: int | None = None, key: str = ""
    ) -> OpenResult:
        """Replace the unconfirmed funding transaction of a dual-funded channel by one with a higher feerate (RBF).

        Either side can, while the peer is connected. Our contribution stays the same, and any of the attempts may
        confirm. `max_fee_sat` limits our part of the fee; the default is 5% of the capacity. `key` is an idempotency key.
        """

    @call(Permission.ADMIN)
    def openpsbt(
        self, *, channels: Sequence[ChannelRequest], timeout_s: int = 600, publish: bool = True
    ) -> PsbtOpen:
        """Begin to open channels that an external wallet funds. `channels` is as for `openmany`.

        Returns the outputs to pay, also as a PSBT without inputs. Sign a transaction that pays them, **do not broadcast
        it**, and give it to `fundpsbt` within `timeout_s`. Peers have limits of their own: LND waits ten minutes, and
        this node 15. A disconnect or a restart ends the open.

        Without `publish`, `fundpsbt` stores the channels and withholds the transaction, which may then pay other opens
        too. Give it to `broadcast` once all their peers have signed, or give a channel up with `abandonchannel`.
        """

    @call(Permission.ADMIN)
    def fundpsbt(self, *, open_id: str, psbt: str) -> OpenResult:
        """Finish an `openpsbt` with the signed PSBT or raw transaction, in base64 or hex.

        Every input must be segwit, bitcoind must accept the transaction, and it must not conflict with another
        channel's funding; otherwise the open goes on waiting. The node broadcasts it once every peer has signed and that
        is stored. Repeating the call is safe. Never replace the transaction (RBF); speed it up by CPFP.
        """

    @call(Permission.ADMIN)
    def cancelpsbt(self, *, open_id: str) -> Empty:
        """Give up an `openpsbt`. A transaction that was signed for it must never be broadcast."""

    @call(Permission.ADMIN)
    def abandonchannel(self, *, channel_id: str, force: bool = False) -> Empty:
        """Give up a pending channel whose funding transaction is in no block and not in the mempool.

        It must be a peer's open, or a PSBT open whose transaction is withheld. `force` is needed if the channel has
        funds of ours: they are lost if anybody broadcasts that transaction later. Any other channel needs `close`.
        """

    @call(Permission.READ)
    def psbtopens(self) -> list[PsbtOpen]:
        """List the opens that wait for a signed PSBT."""
