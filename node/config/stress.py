"""The `stress` section: the fee spike that the node's wallet must be able to survive."""

from typing import Annotated

from node.config.section import ConfigSection, about


class StressConfig(ConfigSection, frozen=True):
    sat_per_vbyte: Annotated[
        int,
        about(
            "The feerate at which the node keeps testing a force close of all channels, for its metrics, alarms "
            "and web page. It is also the default of `lnnode stress`.",
            ge=1,
            le=1_000,
        ),
    ] = 100
    limit_htlcs: Annotated[
        bool,
        about(
            "Fail a forward or a payment to this node if the wallet could not claim it at that feerate, together "
            "with the HTLCs that are already in flight."
        ),
    ] = False
