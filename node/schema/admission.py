"""API schema: the channel acceptor, a program that decides about the channels that peers open."""

from typing import TypedDict

from node.schema.call import Empty, Permission, call, stream
from node.schema.opening import OptionsArgument

MAX_REASON_BYTES = 500  # as in LND


class InboundOpen(TypedDict):
    """A peer's `open_channel` or `open_channel2` that waits for `answeropen`. Its limits, delay and reserve bind this node."""

    request_id: str
    expires_s: float
    node_id: str
    chain_hash: str
    temporary_channel_id: str
    funding_sat: int
    push_msat: int
    announce: bool
    channel_type: str
    scid_alias: bool
    zero_conf: bool
    dual_funded: bool
    commitment_feerate_per_kw: int
    dust_limit_sat: int
    reserve_sat: int
    htlc_minimum_msat: int
    max_htlc_value_in_flight_msat: int
    max_accepted_htlcs: int
    to_self_delay: int


class AcceptorLine(TypedDict):
    """A line of `acceptor`. `open` is null in a keepalive."""

    open: InboundOpen | None


class AdmissionCalls:
    """Deciding who may open a channel."""

    @stream(Permission.ADMIN)
    def acceptor(self) -> AcceptorLine:
        """Channel acceptor: stream each channel that a peer wants to open, and that the `admission` settings allow.

        Each waits for `answeropen`, and is refused at `expires_s` if unanswered. `open` is null in the first line and
        in keepalives. Only one acceptor may be connected. When the stream ends, as at a failover, connect again: opens
        wait 15 s for that, and then `admission.without_acceptor` decides.
        """

    @call(Permission.ADMIN)
    def answeropen(
        self,
        *,
        request_id: str,
        accept: bool,
        reason: str = "",
        zero_conf: bool = False,
        minimum_depth: int | None = None,
        options: OptionsArgument | None = None,
    ) -> Empty:
        """Accept or refuse an open from `acceptor`. A refusal sends the peer `reason`, of at most 500 bytes.

        With `zero_conf`, the channel is used before it confirms, so the peer can take back what it pays over it.
        `minimum_depth` replaces the configured confirmations, also for a peer in `channels.zero_conf_peers`. `options`
        are as for `open`. After `invalid_argument`, the open still waits for an answer.
        """
