"""The `limits` section: DoS limits on connections, handshakes, gossip and onion messages."""

from typing import Annotated

from node.config.section import ConfigSection, about


class LimitsConfig(ConfigSection, frozen=True):
    """Of the whole node: the backend leases its frontends their parts."""

    handshakes: Annotated[int, about("Maximum inbound handshakes in progress.", ge=1)] = 2_000
    connections: Annotated[int, about("Maximum peer connections.", ge=1)] = 50_000
    connections_per_s: Annotated[int, about("Maximum new connections per second.", ge=1)] = 2_000
    gossip_bytes_per_s: Annotated[int, about("Rate limit on gossip query replies, over all peers.", ge=1)] = (
        64_000_000
    )
    handshakes_per_address: Annotated[int, about("Maximum handshakes per address or IPv6 /64.", ge=1)] = 16
    connections_per_address: Annotated[int, about("Maximum connections per address or IPv6 /64.", ge=1)] = 128
    connections_per_s_per_address: Annotated[
        int, about("Maximum new connections per second, per address or IPv6 /64.", ge=1)
    ] = 16
    gossip_bytes_per_s_per_peer: Annotated[
        int, about("Rate limit on gossip query replies to one peer.", ge=1)
    ] = 1_000_000
    gossip_burst_per_peer: Annotated[
        int, about("Burst allowance of that limit in bytes, enough for a full graph sync.", ge=1)
    ] = 128_000_000
    onion_messages_per_s: Annotated[
        int,
        about("Rate limit on incoming onion messages, over all peers. A 32 kB message counts as two.", ge=1),
    ] = 100
    onion_messages_per_s_per_peer: Annotated[
        int, about("Rate limit on onion messages from one peer, and on those relayed to one peer.", ge=1)
    ] = 25
