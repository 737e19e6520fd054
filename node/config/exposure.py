"""The `exposure` section: how much the node risks in HTLCs that it could not enforce on chain."""

from typing import Annotated

from msgspec import Meta

from node.config.admission import NodeIds
from node.config.section import ConfigSection, about

NODE_LIMIT_FACTOR = 5


class ExposureConfig(ConfigSection, frozen=True):
    enforce: Annotated[
        bool | None,
        about(
            "Fail a forward or a payment to this node that would take its unenforceable HTLCs above "
            "`channels.max_dust_exposure_msat` with one peer, or `exposure.max_node_sat` with all. "
            "A node from `lnnode init` begins with true. If null: false, with an alarm."
        ),
    ] = None
    max_node_sat: Annotated[
        Annotated[int, Meta(ge=0)] | None,
        about(
            f"Maximum total of unenforceable HTLCs with all peers. If null: {NODE_LIMIT_FACTOR} times the limit "
            "for one peer."
        ),
    ] = None
    trusted_peers: Annotated[
        NodeIds,
        about(
            "Node ids of peers whose HTLCs do not count, such as your LSP. Such a peer can take what the node "
            "cannot enforce."
        ),
    ] = ()
