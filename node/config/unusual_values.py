"""Values that are valid, but would cripple a node or give its funds away."""

from math import inf
from typing import NamedTuple

from node.config.scope import DEFAULTS, Values


class UsualRange(NamedTuple):
    least: float
    most: float
    consequence: str


_PEERS_REFUSED = "peers are turned away, also those with channels"
_NO_SYNC = "peers cannot sync the graph"
_NO_OFFERS = "BOLT 12 payments fail"
_NO_HTLCS = "new channels carry almost no payments"
_NO_OPENS = "almost no peer can open a channel"
_NO_FORWARDS = "no payment is routed through the node"

USUAL = {
    "limits.connections": UsualRange(50, inf, _PEERS_REFUSED),
    "limits.handshakes": UsualRange(10, inf, _PEERS_REFUSED),
    "limits.connections_per_s": UsualRange(5, inf, _PEERS_REFUSED),
    "limits.handshakes_per_address": UsualRange(2, inf, _PEERS_REFUSED),
    "limits.connections_per_address": UsualRange(2, inf, _PEERS_REFUSED),
    "limits.connections_per_s_per_address": UsualRange(2, inf, _PEERS_REFUSED),
    "limits.gossip_bytes_per_s": UsualRange(65_536, inf, _NO_SYNC),
    "limits.gossip_bytes_per_s_per_peer": UsualRange(10_000, inf, _NO_SYNC),
    "limits.gossip_burst_per_peer": UsualRange(65_536, inf, _NO_SYNC),
    "limits.onion_messages_per_s": UsualRange(5, inf, _NO_OFFERS),
    "limits.onion_messages_per_s_per_peer": UsualRange(2, inf, _NO_OFFERS),
    "handshakes_per_s": UsualRange(5, inf, _PEERS_REFUSED),
    "flush_interval_s": UsualRange(0.1, 3_600, "gossip floods peers, or reaches them too late"),
    "fees.base_msat": UsualRange(0, 1_000_000, _NO_FORWARDS),
    "fees.ppm": UsualRange(0, 50_000, _NO_FORWARDS),
    "fees.cltv_delta": UsualRange(0, 1_008, _NO_FORWARDS),
    "channels.to_self_delay": UsualRange(24, inf, "a breach succeeds during a short outage"),
    "channels.max_accepted_htlcs": UsualRange(2, inf, _NO_HTLCS),
    "channels.max_htlc_value_in_flight_msat": UsualRange(1_000_000, inf, _NO_HTLCS),
    "channels.htlc_minimum_msat": UsualRange(0, 100_000_000, _NO_HTLCS),
    "channels.max_dust_exposure_msat": UsualRange(
        1_000_000, 10_000_000_000, "small payments fail, or a force close loses that much to fees"
    ),
    "channels.max_peers_without_channels": UsualRange(5, inf, "new peers push each other out"),
    "channels.feerate_per_kw": UsualRange(0, 250_000, "the node overpays whenever bitcoind has no estimate"),
    "admission.min_channel_sat": UsualRange(0, 100_000_000, _NO_OPENS),
    "admission.max_channel_sat": UsualRange(100_000, inf, _NO_OPENS),
    "towers.feerate_per_kw": UsualRange(0, 250_000, "justice transactions go to fees, or are not made"),
    "towers.max_backlog": UsualRange(100, inf, "towers miss revoked states"),
    "lsp.fee_ppm": UsualRange(0, 200_000, "no client buys a channel"),
    "dual_funding.max_fee_sat": UsualRange(0, 1_000_000, "a peer's open can cost that much in fees"),
}


def warnings_for(values: Values) -> list[str]:
    """One line for each parsed value outside its usual range."""
    return [
        f"{key}: {value} is far from the default of {DEFAULTS[key]}: {usual.consequence}"
        for key, value in values.items()
        if (usual := USUAL.get(key)) and not usual.least <= value <= usual.most
    ]
