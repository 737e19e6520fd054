"""The alarms for revoked commitments that the node could not punish in full."""

from collections.abc import Iterator

from node.backend.node import Node
from node.channel.onchain.claims import outputs
from node.channel.onchain.spends import unexplained_sat
from node.runtime.diagnosis.alarm import Alarm, Subject


class RevocationLogGap(Alarm, subject=Subject.CHANNELS):
    """A channel's revocation log is incomplete, so some HTLCs of a breach could not be taken. It takes no new HTLC.

    Close the channel, and check the database's disk.
    """


class UnexplainedOutput(Alarm, subject=Subject.CLOSES):
    """A revoked commitment has an output that the revocation log lacks. The node watches it until it is spent.

    Keep the node running: the peer can spend it only by an HTLC transaction, whose output the node takes.
    """


def penalty_alarms(node: Node) -> Iterator[Alarm]:
    for channel_id in node.channels.with_log_gap:
        yield RevocationLogGap(
            f"the revocation log of channel {channel_id.hex()} has a gap, so it takes no new HTLC",
            f"run `lnnode close {channel_id.hex()}`, and check the database's disk",
        )
    for channel_id, record in node.channels.closing.items():
        channel = record.channel
        if channel.spent is None or channel.spent.revoked_htlcs is None or not channel.spent.height:
            continue
        if sat := unexplained_sat(channel, channel.spent, outputs(channel, record.keys)):
            yield UnexplainedOutput(
                f"the breach of channel {channel_id.hex()} has {sat:,} sat in outputs that we cannot spend",
                "keep the node running; it takes them if the peer moves them",
            )
