"""The table of waits: every state in which a channel, payment, order, dial or sync waits for somebody else.

A row has a deadline, an action, an alarm and a status line. The code that acts takes its deadline from here, unless a pure
package owns the number. `node.backend.waits` finds what is waiting, reconnects, and raises the alarms.
"""

from enum import Enum, unique

from msgspec import Struct

from node.channel import deadlines
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.splicing import outcomes
from node.channel.splicing.negotiation import REPLACE_AFTER_BLOCKS
from node.gossip.sync import REPLY_TIMEOUT_S
from node.payment.receive import MPP_TIMEOUT_S

MINUTE_S, HOUR_S, DAY_S = 60.0, 3_600.0, 86_400.0
MAX_BACKOFF = 8  # times the deadline: each reconnection also interrupts the peer's other channels
SALE_OPEN_S = 20.0  # for an LSP's client to accept and sign: two round trips, while UTXOs are locked for it

# After so many blocks we double-spend our inputs of a shared transaction that the peer holds back.
RECLAIM_BLOCKS, RECLAIM_FROM_PEER_BLOCKS = 144, 6

DUAL_FUNDING_S = MINUTE_S  # to negotiate and sign a funding transaction
STORED_DUAL_FUNDING_S = 15 * MINUTE_S  # once it is stored, the peer has time to restart

_POLICY = ChannelAcceptanceLimits()


class WaitLimit(Struct, frozen=True):
    """A time in seconds, or else in blocks."""

    s: float = 0.0
    blocks: int = 0

    def __str__(self) -> str:
        if self.blocks:
            return f"{self.blocks:,} block{'s' * (self.blocks != 1)}"
        for unit, unit_s in (("days", DAY_S), ("h", HOUR_S), ("min", MINUTE_S)):
            if self.s >= 2 * unit_s:
                return f"{self.s // unit_s:.0f} {unit}"
        return f"{self.s:.0f} s"


class WaitRule(Struct, frozen=True, kw_only=True):
    """In `remedy`, {id} is the subject's id, {peer} its peer's node id, and {txid} the awaited transaction."""

    subject: str
    awaited: str  # completes "waiting for"
    deadline: WaitLimit | str  # text: each subject has its own, and the alarm counts from that
    action: str
    alarm: WaitLimit
    remedy: str
    reconnects: bool = False  # the action is a reconnection, after which both sides retransmit
    backs_off: bool = False  # the deadline doubles with each reconnection
    is_urgent: bool = False


_FORCE_CLOSE = "`lnnode close --force {id}`"
_SILENT_PEER = f"reconnecting has not helped; contact the operator of {{peer}}, or run {_FORCE_CLOSE}"
_MISSED_DEADLINE = "the node should have ended this wait; look for `internal_error` in the backend's log"
_SHOW_HTLCS = "`lnnode htlcs {id}` shows its HTLCs and the blocks that they have left"
_ROUND_TRIP = WaitLimit(MINUTE_S)  # honest peers answer within a round trip, and a busy one within seconds
_PEERS_BLOCKS = WaitLimit(5 * MINUTE_S)  # the peer may see blocks later than we do, or want more of them
_SOON, _LATER, _NEXT_BLOCK = WaitLimit(5 * MINUTE_S), WaitLimit(30 * MINUTE_S), WaitLimit(blocks=1)
_HALF_A_DAY = WaitLimit(blocks=72)


def _message(
    name: str, deadline: WaitLimit = _ROUND_TRIP, alarm: WaitLimit = _SOON, *, then: str = ""
) -> WaitRule:
    return WaitRule(
        subject="channel",
        awaited=f"the peer's {name}",
        deadline=deadline,
        action=f"Reconnect. {then}".strip(),
        alarm=alarm,
        remedy=_SILENT_PEER,
        reconnects=True,
        backs_off=True,
    )


def _commitment_message(name: str) -> WaitRule:
    """No backoff: forwards queue up behind it, and only a reconnection fails them back."""
    return WaitRule(
        subject="channel",
        awaited=f"the peer's {name}",
        deadline=_ROUND_TRIP,
        action="Reconnect, which fails back the HTLCs that are not signed yet.",
        alarm=_SOON,
        remedy=_SILENT_PEER,
        reconnects=True,
    )


def _bounded_rule(
    subject: str, awaited: str, deadline: WaitLimit | str, action: str, alarm: WaitLimit = _SOON
) -> WaitRule:
    """The action ends the wait, so the alarm shows a fault of this node."""
    return WaitRule(
        subject=subject,
        awaited=awaited,
        deadline=deadline,
        action=action,
        alarm=alarm,
        remedy=_MISSED_DEADLINE,
    )


def _our_open(awaited: str) -> WaitRule:
    action = (
        "Abandon the open; nothing was broadcast. The deadline counts from `open_channel`, and is "
        f"{WaitLimit(SALE_OPEN_S)} for a channel that the LSP sells."
    )
    return _bounded_rule("channel", awaited, WaitLimit(MINUTE_S), action)


def _offline(subject: str, awaited: str, alarm: WaitLimit, remedy: str) -> WaitRule:
    return WaitRule(
        subject=subject,
        awaited=awaited,
        deadline=WaitLimit(MINUTE_S),
        action="Dial its next address. The pause starts below a second, and doubles up to the deadline.",
        alarm=alarm,
        remedy=remedy,
    )


_NEW_ADDRESS = "if it has moved, run `lnnode connect {peer}@HOST:PORT`"


@unique
class WaitKind(Enum):
    """The names are released: the API, a metric and the log show them in lower case."""

    _value_: WaitRule
    __hash__ = object.__hash__

    # opening
    ACCEPT_CHANNEL = _our_open("the peer's accept_channel")
    FUNDING_TX = _our_open("the wallet's funding transaction, or for other peers of its batch")
    FUNDING_SIGNED = _our_open("the peer's funding_signed")
    FUNDING_PSBT = _bounded_rule(
        "channel", "a signed PSBT", "`timeout_s` of `openpsbt`", "Abandon the open; nothing was broadcast."
    )
    CHANNEL_ACCEPTOR = _bounded_rule(
        "channel",
        "the channel acceptor's decision",
        "`admission.acceptor_timeout_s`",
        "Refuse the open. If no acceptor is connected, follow `admission.without_acceptor`.",
    )
    # LND and our own `openpsbt` give a hardware wallet ten minutes
    FUNDING_CREATED = _bounded_rule(
        "channel",
        "the peer's funding_created",
        WaitLimit(15 * MINUTE_S),
        "Abandon the open; sooner if others need its slot of `channels.max_pending`.",
        _LATER,
    )
    DUAL_FUNDING = _bounded_rule(
        "channel",
        "the peer to negotiate and sign a dual-funded transaction",
        f"{WaitLimit(DUAL_FUNDING_S)}; {WaitLimit(STORED_DUAL_FUNDING_S)} after our `commitment_signed`, unless we "
        "contribute to the peer's open",
        "Abort the open or the RBF attempt; we have not signed it.",
        _LATER,
    )
    TX_SIGNATURES = _message(
        "tx_signatures",
        then=f"Double-spend our inputs after {RECLAIM_BLOCKS} blocks, or {RECLAIM_FROM_PEER_BLOCKS} in the peer's open.",
    )
    DUAL_FUNDED_TX = WaitRule(
        subject="channel",
        awaited="the dual-funded transaction to confirm",
        deadline=_NEXT_BLOCK,
        action=f"Broadcast it again. In the peer's open, double-spend our inputs after {RECLAIM_FROM_PEER_BLOCKS} "
        "blocks if the mempool lacks it.",
        alarm=_HALF_A_DAY,
        remedy="`lnnode bump-open {id} FEERATE` replaces it by RBF, unless the channel is zero-conf",
    )
    OUR_FUNDING = WaitRule(
        subject="channel",
        awaited="our funding transaction to confirm",
        deadline=_NEXT_BLOCK,
        action="Broadcast it again.",
        alarm=_HALF_A_DAY,
        remedy="if it has a change output, `lnnode bump-tx {txid} FEERATE` speeds it up by CPFP; never replace it",
    )
    THEIR_FUNDING = WaitRule(
        subject="channel",
        awaited="the peer's funding transaction to confirm",
        deadline=WaitLimit(blocks=_POLICY.forget_after_blocks),
        action="Forget the channel, unless it was in use and may hold funds of ours.",
        alarm=WaitLimit(blocks=_POLICY.forget_after_blocks + deadlines.DOUBT_BLOCKS + 1),
        remedy="ask the operator of {peer} to confirm {txid}; until then our balance in it is not ours",
    )
    FUNDING_DEPTH = WaitRule(
        subject="channel",
        awaited="more confirmations of the funding transaction",
        deadline="`minimum_depth` blocks",
        action="Send `channel_ready`.",
        alarm=_NEXT_BLOCK,
        remedy=_MISSED_DEADLINE,
    )
    CHANNEL_READY = _message("channel_ready", _PEERS_BLOCKS, _LATER)
    ANNOUNCEMENT_SIGNATURES = _message("announcement_signatures", _PEERS_BLOCKS, _LATER)

    # in use
    CHANNEL_REESTABLISH = _message("channel_reestablish", then="It counts once the funding is deep enough.")
    REVOKE_AND_ACK = _commitment_message("revoke_and_ack")
    COMMITMENT_SIGNED = _commitment_message("commitment_signed")
    OFFERED_HTLC = WaitRule(
        subject="channel",
        awaited="the peer to fulfill or fail an HTLC",
        deadline=f"{deadlines.CLOSE_FOR_OFFERED_BLOCKS} blocks after its expiry",
        action="Force close, unless that costs more than the HTLCs are worth.",
        alarm=_NEXT_BLOCK,
        remedy=f"the HTLC has expired; wait for {{peer}} to fail it, or run {_FORCE_CLOSE}",
    )
    FULFILLED_HTLC = WaitRule(
        subject="channel",
        awaited="the peer to commit to an HTLC that we have fulfilled",
        deadline=f"{deadlines.CLOSE_FOR_FULFILLED_BLOCKS} blocks before its expiry; "
        f"{deadlines.CLOSE_FOR_KEYSEND_BLOCKS} for a keysend with a short one",
        action="Force close, unless that costs more than the HTLCs are worth.",
        alarm=_NEXT_BLOCK,
        remedy=f"wait for {{peer}} to return, or run {_FORCE_CLOSE}",
    )

    # splicing
    QUIESCENCE = _bounded_rule(
        "channel",
        "the peer to finish negotiating a splice",
        WaitLimit(MINUTE_S),  # BOLT 2, quiescence
        "Abort the splice, or reconnect. Meanwhile payments wait, or take another channel.",
    )
    SLOW_SPLICE = _bounded_rule(
        "channel",
        "the peer to finish its splice, which takes long",
        WaitLimit(30 * MINUTE_S),
        "Reconnect. It gets this long if no HTLC is pending. Meanwhile the channel takes no payments.",
        WaitLimit(HOUR_S),
    )
    SPLICE_SIGNATURES = _message("signatures for a splice")
    DISOWNED_SPLICE = WaitRule(
        subject="channel",
        awaited="a splice that the peer aborted after we signed it to be replaced or double-spent",
        deadline=WaitLimit(blocks=outcomes.FORCE_CLOSE_BLOCKS),
        action=f"Force close. After {REPLACE_AFTER_BLOCKS} blocks, try to replace it by a splice that only pays its fee. "
        "Meanwhile the channel takes no payments.",
        alarm=_SOON,
        remedy="`lnnode splice {id} --bump` replaces it now, as does any other splice; `lnnode close {id}` works too",
    )
    SPLICE_CONFIRMATION = WaitRule(
        subject="channel",
        awaited="the splice transaction to confirm",
        deadline=_NEXT_BLOCK,
        action="Broadcast it again. Payments go on.",
        alarm=_HALF_A_DAY,
        remedy="`lnnode splice {id} --bump` raises its feerate by RBF",
    )
    SPLICE_LOCKED = WaitRule(
        subject="channel",
        awaited="more confirmations of the splice, and the peer's splice_locked",
        deadline=_NEXT_BLOCK,
        action="Send `splice_locked` once it is deep enough. Payments go on.",
        alarm=_HALF_A_DAY,
        remedy="`lnnode disconnect {peer}` makes both sides send it again; else contact the operator of {peer}",
    )

    # closing
    SHUTDOWN = _message("shutdown", then="It counts once no HTLC is left.")
    CLOSE_ADDRESS = WaitRule(
        subject="channel",
        awaited="an address from the wallet, to answer the peer's shutdown",
        deadline=_NEXT_BLOCK,
        action="Try again.",
        alarm=_LATER,
        remedy="load or unlock bitcoind's wallet, or run `lnnode close {id} --to ADDRESS`",
    )
    CLOSING_FEE = _message(
        "signature for a closing transaction",
        then=f"Force close after {WaitLimit(blocks=_POLICY.close_patience_blocks)}.",
    )
    CLOSE_CONFIRMATION = WaitRule(
        subject="channel",
        awaited="the closing transaction to confirm",
        deadline=WaitLimit(blocks=_POLICY.close_patience_blocks),
        action="Force close. Until then, offer a higher fee if the peer has `option_simple_close`.",
        alarm=_HALF_A_DAY,
        remedy="if it pays our wallet, `lnnode bump-tx {txid} FEERATE` speeds it up by CPFP",
    )
    DEFERRED_FORCE_CLOSE = _bounded_rule(
        "channel",
        "the peer to confirm our channel state before a force close",
        f"{deadlines.DOUBT_BLOCKS} blocks after the backend's start",
        "Force close.",
        _NEXT_BLOCK,
    )
    OUR_COMMITMENT = WaitRule(
        subject="channel",
        awaited="our commitment to confirm",
        deadline=_NEXT_BLOCK,
        action="Broadcast it again, and bump it by CPFP as its HTLCs require.",
        alarm=_HALF_A_DAY,
        remedy="if the channel has anchors, `lnnode bump {id} FEERATE` raises the feerate by CPFP",
    )
    THEIR_COMMITMENT = WaitRule(
        subject="channel",
        awaited="the peer's commitment to confirm",
        deadline=_NEXT_BLOCK,
        action="Force close if an HTLC's deadline requires it.",
        alarm=_HALF_A_DAY,
        remedy=f"run {_FORCE_CLOSE}, and then `lnnode bump {{id}} FEERATE`",
    )
    RECOVERY = WaitRule(
        subject="channel",
        awaited="the peer to force-close, since our state is lost",
        deadline=_NEXT_BLOCK,
        action="Ask it again, if it is connected.",
        alarm=_LATER,
        remedy=f"ask the operator of {{peer}} to force-close; {_NEW_ADDRESS}",
    )

    # connections
    PEER_OFFLINE = _offline(
        "channel", "the peer to connect", _LATER, f"{_NEW_ADDRESS}; if it is gone for good, {_FORCE_CLOSE}"
    )
    CLIENT_OFFLINE = _offline(
        "channel",
        "the LSP's client to connect",
        WaitLimit(14 * DAY_S),
        f"if {{peer}} is gone for good, run {_FORCE_CLOSE}",
    )
    PERSISTENT_PEER = _offline(
        "peer", "a connection", _LATER, f"{_NEW_ADDRESS}; `lnnode disconnect {{peer}}` ends the dialling"
    )
    DIAL = _bounded_rule(
        "peer", "an answer to our dial", WaitLimit(20.0), "Give up this address. Through Tor, wait 120 s."
    )

    # payments
    PAYMENT = WaitRule(
        subject="payment",
        awaited="the outcome of its HTLCs",
        deadline="The payment's `timeout_s`",
        action="Send no more parts. Those in flight end as `offered_htlc`.",
        alarm=WaitLimit(15 * MINUTE_S),
        remedy=f"do not pay again, since it can still settle; {_SHOW_HTLCS}",
    )
    MPP_PARTS = _bounded_rule(
        "invoice",
        "the remaining MPP parts",
        f"{WaitLimit(MPP_TIMEOUT_S)} after the first part",
        "Fail the parts back.",
        _LATER,
    )
    HOLD_INVOICE = WaitRule(
        subject="invoice",
        awaited="`settle` or `cancel`",
        deadline=f"{deadlines.LAST_CLAIM_BLOCKS} blocks before its HTLCs expire",
        action="Fail the HTLCs back, unless the database may be stale.",
        alarm=_NEXT_BLOCK,
        remedy=_SHOW_HTLCS,
    )
    INTERCEPTOR = _bounded_rule(
        "forward",
        "the HTLC interceptor's decision",
        f"{deadlines.LAST_CLAIM_BLOCKS} blocks before its expiry",
        "Fail it back.",
        _NEXT_BLOCK,
    )
    INTERCEPTOR_RETURN = _bounded_rule(
        "forward", "the HTLC interceptor to reconnect", WaitLimit(15.0), "Go on without an interceptor."
    )
    HELD_FORWARD = _bounded_rule("forward", "the LSP's client to connect", "`lsp.hold_s`", "Fail it back.")
    # bLIP 52
    JIT_PAYMENT = _bounded_rule(
        "forward", "its other parts, the client, or its JIT channel", WaitLimit(90.0), "Fail it back."
    )

    # orders
    ORDER_PAYMENT = _bounded_rule(
        "order",
        "its payment, or for its client to connect",
        "`lsp.valid_s`",
        "Let it expire, and refund a held payment.",
        _LATER,
    )
    ORDER_FUNDING = _bounded_rule(
        "order",
        "bitcoind to accept its funding",
        "`lsp.valid_s`",
        "Fail the order, and refund a held payment. Until then, broadcast it with each block, and raise an alarm.",
    )
    ORDER_FEE = WaitRule(
        subject="order",
        awaited="its fee, with the channel funded",
        deadline="`lsp.valid_s`",
        action="Fail the order, once no HTLC can pay the fee.",
        alarm=WaitLimit(15 * MINUTE_S),
        remedy="`lnnode htlcs` shows what the client {peer} has not answered, and the blocks that are left",
    )
    ORDER_CLOSE = _bounded_rule(
        "order",
        "the client to close the channel that it has not paid for",
        WaitLimit(blocks=144),
        "Force close.",
        WaitLimit(blocks=144 + deadlines.DOUBT_BLOCKS + 1),
    )

    # syncs
    GOSSIP_SYNC = WaitRule(
        subject="graph",
        awaited="any peer to answer our gossip query",
        deadline=WaitLimit(REPLY_TIMEOUT_S),
        action="Ask that peer for all its gossip by `gossip_timestamp_filter`, and query another.",
        alarm=_LATER,
        remedy="`lnnode connect NODE_ID@HOST:PORT` to a public node, or `lnnode disconnect {peer}` to ask it again",
    )
    BITCOIND_START = WaitRule(
        subject="chain",
        awaited="bitcoind to answer and catch up, before the backend starts",
        deadline=WaitLimit(1.0),
        action="Ask it again. Meanwhile the API answers only `alarms`.",
        alarm=WaitLimit(10.0),
        remedy="check bitcoind's log, peers and disk; no channel is watched until the backend has started",
        is_urgent=True,
    )
    BITCOIND_HEIGHT = WaitRule(
        subject="chain",
        awaited="bitcoind to regain the height that this node saw before its start",
        deadline=_NEXT_BLOCK,
        action="Compare again. While it is far behind, refuse new channels and payments.",
        alarm=WaitLimit(),
        remedy="check bitcoind's log, peers and disk, or point bitcoind.url at one that is in sync",
        is_urgent=True,
    )

    @property
    def row(self) -> WaitRule:
        return self._value_

    @property
    def label(self) -> str:
        return self.name.lower()

    @property
    def deadline(self) -> WaitLimit:
        """Of a row whose subjects share one."""
        deadline = self.row.deadline
        assert isinstance(deadline, WaitLimit), f"each subject of {self.label} has its own deadline"
        return deadline
