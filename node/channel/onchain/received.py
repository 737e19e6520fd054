"""After a force close: whether the received HTLCs that we have fulfilled paid us."""

from node.channel import views
from node.channel.model import SAT, Channel, ChannelLifecycle, FulfillResolution, Htlc
from node.channel.onchain.claims import outputs
from node.channel.onchain.spends import KNOWN_COMMITMENT_KINDS, SETTLED_BLOCKS
from node.crypto.derivation import ChannelKeys


def outcomes(ch: Channel, keys: ChannelKeys, height: int) -> dict[int, bool]:
    """By HTLC id: True if claimed, False if lost. Those still undecided at this height are left out.

    On a commitment that we cannot rebuild, as after data loss, they stay undecided.
    """
    spent = ch.spent
    if spent is None or not spent.height or spent.kind not in KNOWN_COMMITMENT_KINDS:
        return {}

    def is_deep(mined_height: int) -> bool:
        return height - mined_height + 1 >= SETTLED_BLOCKS

    ours, found = list(outputs(ch, keys)), {}
    for htlc in ch.received.values():
        if not isinstance(htlc.resolution, FulfillResolution):
            continue
        # the penalty takes the peer's balance, whichever HTLCs the commitment had
        if spent.kind == "revoked" or _is_in_balance(ch, htlc, spent.kind):
            if is_deep(spent.height):
                found[htlc.id] = True
            continue
        wanted = (htlc.resolution.preimage,), htlc.amount_msat // SAT
        claim = next((each for each in ours if (each.items, each.sat) == wanted), None)
        if claim is None:  # trimmed
            mined_height, is_claimed = spent.height, False
        else:
            ours.remove(claim)
            mined_height = spent.outputs.get(claim.output_index, 0)
            is_claimed = claim.output_index in spent.preimage_outputs
        # long before the expiry, a reorg leaves time to claim it again
        is_safe = is_claimed and mined_height + SETTLED_BLOCKS <= htlc.cltv_expiry
        if mined_height and (is_safe or is_deep(mined_height)):
            found[htlc.id] = is_claimed
        elif ch.phase is ChannelLifecycle.CLOSED:  # left unswept, as not worth its fee
            found[htlc.id] = False
    return found


def _is_in_balance(ch: Channel, htlc: Htlc, kind: str) -> bool:
    """Whether the commitment was signed after the HTLC was fulfilled off-chain."""
    states = views.UNREVOKED if kind == "remote" else views.SIGNED
    _, received = views.select(ch, states, local=kind == "local")
    return htlc not in received
