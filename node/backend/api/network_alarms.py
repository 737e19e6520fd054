"""Alarms for what a node needs of the public network: peers, a current graph, and fee estimates."""

from collections.abc import Iterator

from node.backend.node import Node
from node.backend.wait_table import WaitLimit

UNVERIFIED_S = 60.0  # bitcoind restarts in less
UNSYNCED_S = 1_800.0  # LND needs some 20 minutes to send mainnet's graph to one peer

Alarm = tuple[str, str]  # text and remedy


def network_alarms(node: Node) -> Iterator[Alarm]:
    """None is urgent: no funds are at risk."""
    yield from _graph(node)


def _graph(node: Node) -> Iterator[Alarm]:
    record = node.graph_service.sync_record
    if record.unverified_s >= UNVERIFIED_S and not node.chain.failure:
        yield (
            f"the graph lacks {record.unverified:,} channels whose funding outputs bitcoind cannot look up, "
            f"so payments may find no route: {record.lookup_failure}",
            "after `loadtxoutset`, wait for the background sync (`bitcoin-cli getchainstates`); otherwise check "
            "bitcoind's log, or set assume_channels_valid. The node retries by itself",
        )
    if (unsynced_s := node.gossip.unsynced_s) >= UNSYNCED_S and node.gossip.silent_source is None:
        yield (
            f"the graph has not been synced with any peer for {WaitLimit(unsynced_s)}, so routes may be outdated",
            "a first sync on a slow bitcoind takes hours, and `lnnode info` shows its progress; otherwise "
            "`lnnode connect NODE_ID@HOST:PORT` to a public node",
        )
