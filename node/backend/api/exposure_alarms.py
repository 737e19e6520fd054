"""Alarms about HTLCs that the node could not enforce on chain."""

from collections.abc import Iterator

from node.backend.channels.summary import Trait
from node.backend.node import Node
from node.channel.model import UPDATING
from node.runtime.diagnosis.alarm import Alarm, Subject


class ExposureNotLimited(Alarm, subject=Subject.WALLET):
    """The node takes on HTLCs that it could not enforce on chain, without a limit.

    Run `lnnode config set exposure.enforce true`. See [Limit what a peer can take](exposure.md).
    """


class UnenforceableHtlcRefused(Alarm, subject=Subject.WALLET):
    """Within the last day, the node has refused an HTLC that it could not enforce on chain.

    Deposit the amount that it names, raise the [limit](exposure.md), or trust that peer.
    """


def exposure_alarms(node: Node) -> Iterator[Alarm]:
    limit = node.chain.htlc_limit
    if (refusal := limit.recent_refusal) is not None:
        reason, remedy = limit.explain(refusal)
        yield UnenforceableHtlcRefused(f"a payment was refused, because {reason}", remedy, urgent=False)
    if node.config.exposure.enforce is None and _is_at_risk(node):
        yield ExposureNotLimited(
            "a peer can take HTLCs that this node cannot enforce, as with an empty wallet or without anchors",
            "run `lnnode config set exposure.enforce true`, or set it to false to accept that",
            urgent=False,
        )


def _is_at_risk(node: Node) -> bool:
    """Any node with a channel is. Test networks on regtest expect no alarms, so there it takes a present gap."""
    reserve = node.chain.reserve
    is_short = reserve.wallet_sat is not None and reserve.wallet_sat < reserve.wanted_sat()
    is_any = node.config.network != "regtest" or is_short
    records = node.channels.by_id.values() if is_any else node.channels.summary[Trait.NO_ANCHORS]
    return any(record.channel.phase in UPDATING for record in records)
