"""Judges the node's warnings, errors and disconnections: each needs a requirement of the BOLTs that permits it."""

from lnsim.spec_peer.peer import SpecPeer


def permitting_requirement(peer: SpecPeer, now_s: float, *, fails_channel: bool) -> str | None:
    """It goes by what the peer has done, never by the node's words."""
    splicing = peer.splicing
    if splicing.aborted is not None and peer.has_signed_without_aborted:
        # The node must remember a splice that it has signed, and the peer should forget one that it has aborted.
        return "bolt2.commitment_signed.batch_missing"
    if fails_channel:
        return None
    if peer.overdue_at_s is not None and now_s >= peer.overdue_at_s:
        return "bolt2.stfu.timeout" if splicing.is_paused else "bolt2.channel_ready.timeout"
    if peer.has_shutdown_crossed_stfu:
        # No splice can follow a shutdown, and nothing but a disconnection ends such a quiescence.
        return "bolt2.stfu.disconnection"
    return None
