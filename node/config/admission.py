"""The `admission` section: which channels peers may open."""

from typing import Annotated, Literal

from msgspec import Meta

from node.channel.admission import AdmissionRules
from node.channel.parameters import ChannelAcceptanceLimits
from node.config.section import ConfigSection, about

# The node has no channel outside these, whatever the settings.
MIN_SAT, MAX_SAT = ChannelAcceptanceLimits().min_funding_sat, ChannelAcceptanceLimits().max_funding_sat
NEW_NODE_MIN_SAT = 100_000  # ten times the anchor reserve that a channel takes from the wallet

NodeIds = tuple[Annotated[str, Meta(pattern="^0[23][0-9a-fA-F]{64}$")], ...]


class AdmissionConfig(ConfigSection, frozen=True):
    min_channel_sat: Annotated[
        int,
        about(
            f"Smallest channel that a peer may open. A node from `lnnode init` begins with {NEW_NODE_MIN_SAT:,}.",
            ge=MIN_SAT,
            le=MAX_SAT,
        ),
    ] = MIN_SAT
    max_channel_sat: Annotated[
        int, about("Largest channel that a peer may open, or splice into.", ge=MIN_SAT, le=MAX_SAT)
    ] = MAX_SAT
    private_channels: Annotated[bool, about("Accept unannounced channels.")] = True
    allowed_peers: Annotated[
        NodeIds, about("Node ids of the only peers that may open channels. If empty, anybody may.")
    ] = ()
    refused_peers: Annotated[
        NodeIds, about("Node ids of peers that may open no channel, whatever the other lists say.")
    ] = ()
    exempt_peers: Annotated[
        NodeIds, about("Node ids of peers to which the two sizes and `private_channels` do not apply.")
    ] = ()
    acceptor_timeout_s: Annotated[
        float, about("Time that a channel acceptor has for its decision.", ge=1, le=300)
    ] = 15.0
    without_acceptor: Annotated[
        Literal["accept", "refuse"],
        about("What becomes of an open that passes the other rules while no channel acceptor is connected."),
    ] = "accept"

    def __post_init__(self) -> None:
        if self.min_channel_sat > self.max_channel_sat:
            raise ValueError(
                f"min_channel_sat: {self.min_channel_sat} is above max_channel_sat; use at most {self.max_channel_sat}"
            )

    @property
    def rules(self) -> AdmissionRules:
        return AdmissionRules(
            # by default a splice-out may leave less than an open needs
            min_channel_sat=self.min_channel_sat if self.min_channel_sat > MIN_SAT else 0,
            max_channel_sat=self.max_channel_sat,
            private_channels=self.private_channels,
            allowed_peers=frozenset(map(bytes.fromhex, self.allowed_peers)),
            refused_peers=frozenset(map(bytes.fromhex, self.refused_peers)),
            exempt_peers=frozenset(map(bytes.fromhex, self.exempt_peers)),
        )
