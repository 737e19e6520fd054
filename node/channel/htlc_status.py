"""Describes in words what a pending HTLC is waiting for."""

from node.channel.model import ENDED, Channel, Htlc, PeerConnectivity, UpdateState

# Keyed by whether we offered the HTLC. The states not listed are passed within one step.
_TURNS = {
    True: {
        UpdateState.ADD_SENT: "our signature",
        UpdateState.ADD_SIGNED: "the peer's revocation",
        UpdateState.ADD_REVOKED: "the peer's signature",
        UpdateState.REMOVE_SENT: "the peer's signature",
        UpdateState.REMOVE_REVOKED: "our signature",
        UpdateState.REMOVE_ACK_SIGNED: "the peer's revocation",
    },
    False: {
        UpdateState.ADD_SENT: "the peer's signature",
        UpdateState.ADD_REVOKED: "our signature",
        UpdateState.ADD_ACK_SIGNED: "the peer's revocation",
        UpdateState.REMOVE_SENT: "our signature",
        UpdateState.REMOVE_SIGNED: "the peer's revocation",
        UpdateState.REMOVE_REVOKED: "the peer's signature",
    },
}


def waits_for(ch: Channel, htlc: Htlc, *, offered: bool, tied: bool) -> str:
    """Describe the wait. `tied` means a received HTLC that was forwarded."""
    if ch.phase in ENDED:
        return "the chain"
    if ch.link is not PeerConnectivity.ONLINE:
        return "the peer's return"
    if (turn := _TURNS[offered].get(htlc.state)) is not None:
        return turn
    if offered:
        return "the peer's answer"
    if tied:
        return "the next node's answer"
    return "our decision: an invoice that holds, parts that are missing, or whoever intercepts forwards"
