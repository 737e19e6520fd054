"""The `dual_funding` section: what the wallet contributes to channels that peers open."""

from typing import Annotated

from msgspec import Meta

from node.config.section import ConfigSection, about


class DualFundingConfig(ConfigSection, frozen=True):
    match_percent: Annotated[
        int,
        about(
            "Our contribution to a peer's dual-funded open, in percent of the peer's. 0: none.",
            ge=0,
            le=1_000,
        ),
    ] = 0
    max_sat: Annotated[int, about("Maximum contribution to one channel.", ge=0)] = 1_000_000
    peers: Annotated[
        tuple[Annotated[str, Meta(pattern="^0[23][0-9a-fA-F]{64}$")], ...],
        about("Node ids of the peers whose opens we contribute to."),
    ] = ()
    anyone: Annotated[
        bool, about("Contribute for other peers too, at most once an hour each, and only if they sign first.")
    ] = False
    max_fee_sat: Annotated[
        int, about("Maximum on-chain fee for our inputs and change in a peer's open.", ge=0)
    ] = 5_000
    max_pending: Annotated[int, about("Maximum unconfirmed opens of peers that we contribute to.", ge=1)] = 2
