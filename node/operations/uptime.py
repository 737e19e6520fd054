"""Formats a peer's uptime for tables."""

from datetime import UTC, datetime

from node.schema.peers import PeerInfo
from node.schema.profit import ChannelProfit


def uptime_text(peer: PeerInfo | ChannelProfit) -> str:
    """Rounded down, so that 100 % means no outage."""
    observed_s = peer.get("observed_s", 0)  # a backend before 0.5.0 has none
    if not observed_s:
        return "-"
    permille = 1_000 * peer["uptime_s"] // observed_s
    return "100 %" if permille == 1_000 else f"{permille / 10:.1f} %"


def last_seen_text(peer: PeerInfo) -> str:
    if peer["connected"]:
        return "now"
    time_s = peer.get("last_seen_s")
    return "-" if time_s is None else f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%d %H:%M}"
