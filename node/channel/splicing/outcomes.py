"""What becomes of a splice that we have signed and that does not simply confirm.

The peer can publish such a splice at any time, so we revoke nothing without a commitment on it. While the peer gives us
none, the channel is stalled. That ends when the peer signs after all, when an input is double-spent, when another splice
replaces it, with a cooperative close, or in the end with a force close. Decision 64 has the states.
"""

from msgspec.structs import replace

from node.channel import fundings
from node.channel.effects import Effects, StoreChannel
from node.channel.failing import force_close, warn
from node.channel.interactive.model import Contribution
from node.channel.model import Channel, Funding, PeerConnectivity
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.size_scaling import scaled_minimum_depth
from node.crypto.derivation import ChannelKeys

MIN_CONFLICT_DEPTH = 6  # confirmations of a double spend, before we stop counting on the splice
FORCE_CLOSE_BLOCKS = 288  # of a stalled channel


def awaited(ch: Channel) -> Funding | None:
    """The newest candidate, if we have signed it and the peer has not."""
    newest = ch.splicing.candidates[-1] if ch.splicing.candidates else None
    return newest if newest is not None and newest.splice is not None and not newest.splice.tx else None


def after_reconnection(ch: Channel) -> Channel:
    """Send no update until the peer shows that it still has the splice. It could never be committed otherwise."""
    funding = awaited(ch)
    if funding is None or funding.splice is None or funding.splice.is_acknowledged or funding.is_abandoned:
        return ch
    stalled_height = funding.splice.stalled_height or ch.height
    return fundings.with_splice(ch, funding, replace(funding.splice, stalled_height=stalled_height))


def disowned(ch: Channel, funding: Funding, *, probes: int = 0) -> Channel:
    """The peer has given up this candidate, although it has our tx_signatures."""
    splice = funding.splice
    assert splice is not None, "a candidate is a splice"
    if splice.is_disowned:
        return ch
    splice = replace(splice, is_aborted=True, is_withdrawn=True, stalled_height=ch.height, probes_left=probes)
    ch = replace(ch, splicing=replace(ch.splicing, disowned_count=ch.splicing.disowned_count + 1))
    return without_void(fundings.with_splice(ch, funding, splice))


def acknowledged(ch: Channel) -> Channel:
    """The peer has shown that it has every candidate."""
    for funding in ch.splicing.candidates:
        if (splice := funding.splice) is not None and not splice.tx:
            splice = replace(splice, is_acknowledged=True, stalled_height=0, probes_left=0)
            ch = fundings.with_splice(ch, funding, splice)
    return ch


def left_out(ch: Channel, missing: list[Funding], keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Reject a commitment_signed that leaves out candidates for which the peer never sent tx_signatures.

    It must retransmit that message, so the channel can neither be spliced nor closed cooperatively any more. Only the
    chain can still void these candidates.
    """
    for funding in missing:
        ch = disowned(ch, funding)
    has_rival = any(not funding.is_abandoned for funding in ch.splicing.candidates)
    if not has_rival and any(
        funding.splice and len(funding.splice.shared.inputs) == 1 for funding in missing
    ):
        return force_close(
            ch, keys, "the peer has dropped a splice that we have signed, and goes on without it"
        )
    ch, effects = warn(ch, "commitment_signed is missing for a splice that we have signed")
    return ch, (StoreChannel(), *effects)


def double_spent(ch: Channel, funding: Funding) -> Channel:
    """Stop counting on a splice. BOLT 2 has no message to drop a candidate, so we sign for it while the peer does."""
    splice = funding.splice
    assert splice is not None, "only a splice has other inputs"
    if ch.splicing.candidates[-1:] == (funding,):
        ch = replace(ch, splicing=replace(ch.splicing, contribution=Contribution()))
    splice = replace(
        splice, is_double_spent=True, stalled_height=splice.stalled_height if splice.is_aborted else 0
    )
    return without_void(fundings.with_splice(ch, funding, splice))


def without_void(ch: Channel) -> Channel:
    """Stop signing for the candidates that the peer has given up, and that cannot confirm."""
    splices = ((funding, funding.splice) for funding in ch.splicing.candidates if funding.splice)
    return dropped(
        ch, [funding for funding, splice in splices if splice.is_disowned and splice.is_double_spent]
    )


def dropped(ch: Channel, void: list[Funding]) -> Channel:
    """Make these double-spent candidates inactive. They are watched until no reorg can revive them."""
    if not void:
        return ch
    splicing, txids = ch.splicing, {funding.info.txid for funding in void}
    after = replace(
        splicing,
        candidates=tuple(funding for funding in splicing.candidates if funding.info.txid not in txids),
        inactive=(*splicing.inactive, *void),
        lock_sent=b"" if splicing.lock_sent in txids else splicing.lock_sent,
        lock_received=b"" if splicing.lock_received in txids else splicing.lock_received,
    )
    return replace(ch, splicing=after)


def at_height(ch: Channel, policy: ChannelAcceptanceLimits) -> Channel:
    """Act on the depth of each double spend. Returns `ch` itself if nothing changes."""
    for funding in ch.splicing.candidates:
        splice = funding.splice
        if splice is None or splice.is_double_spent or not splice.conflict_height:
            continue
        least_depth = max(MIN_CONFLICT_DEPTH, ch.minimum_depth, policy.splice_depth)
        if ch.height - splice.conflict_height + 1 >= scaled_minimum_depth(funding.sat, least_depth):
            ch = double_spent(ch, funding)
    inactive = tuple(funding for funding in ch.splicing.inactive if not _is_irrevocably_void(ch, funding))
    if len(inactive) == len(ch.splicing.inactive):
        return ch
    return replace(ch, splicing=replace(ch.splicing, inactive=inactive))


def _is_irrevocably_void(ch: Channel, funding: Funding) -> bool:
    splice = funding.splice
    return (
        splice is not None
        and splice.is_double_spent
        and funding.index > ch.splicing.index
        and not any(other.index > funding.index for other in fundings.fundings(ch))
        and ch.height - splice.conflict_height + 1 >= IRREVOCABLE_BLOCKS
    )


def force_close_reason(ch: Channel) -> str:
    """Why a stalled channel must be closed now; empty if it need not. A peer that is merely offline may take longer."""
    for funding in ch.splicing.candidates:
        splice = funding.splice
        is_late = splice and splice.stalled_height and ch.height >= splice.stalled_height + FORCE_CLOSE_BLOCKS
        if splice and is_late and (splice.is_aborted or ch.link is PeerConnectivity.ONLINE):
            return f"the peer has signed no commitment on our signed splice for {FORCE_CLOSE_BLOCKS} blocks"
    return ""


def restarted(ch: Channel) -> Channel:
    """Forget shallow double spends, which a reorg may have undone. The watches report the others again."""
    for funding in fundings.fundings(ch):
        if (splice := funding.splice) is not None and splice.conflict_height and not splice.is_double_spent:
            ch = fundings.with_splice(ch, funding, replace(splice, conflict_height=0))
    if txid := ch.splicing.disowned_txid:
        ch = replace(ch, splicing=replace(ch.splicing, disowned_txid=b""))
        for funding in ch.splicing.candidates:
            ch = disowned(ch, funding) if funding.info.txid == txid else ch
    return ch
