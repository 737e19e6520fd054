"""Alarms for what a node needs of the public network: peers, a current graph, and fee estimates."""

from collections.abc import Iterator

from node.backend.node import Node
from node.backend.wait_table import WaitLimit

NO_PEERS_S, REGTEST_NO_PEERS_S = 60.0, 1_800.0
UNVERIFIED_S = 60.0  # bitcoind restarts in less
UNSYNCED_S = 1_800.0  # LND needs some 20 minutes to send mainnet's graph to one peer
WEIGHT_PER_VBYTE = 4

FIND_PEERS = (
    "check the frontends' outbound connections, or name a public node with `lnnode config set peers "
    "NODE_ID@HOST:PORT`"
)
LOOK_UP_CHANNELS = (
    "after `loadtxoutset`, wait for the background sync (`bitcoin-cli getchainstates`); otherwise check "
    "bitcoind's log, or set assume_channels_valid. The node retries by itself"
)
SYNC_GRAPH = (
    "a first sync on a slow bitcoind takes hours, and `lnnode info` shows its progress; otherwise "
    "`lnnode connect NODE_ID@HOST:PORT` to a public node"
)
ESTIMATE_FEES = (
    "bitcoind estimates fees once it has seen transactions confirm for some blocks; until then give "
    "--sat-per-vbyte, or set channels.feerate_per_kw"
)


def network_alarms(node: Node) -> Iterator[tuple[str, str]]:
    """Each as text and remedy. None is urgent."""
    yield from _peers(node)
    yield from _graph(node)
    yield from _fees(node)


def _peers(node: Node) -> Iterator[tuple[str, str]]:
    alone_s, is_regtest = node.bootstrap.alone_s, node.config.network == "regtest"
    if is_regtest and (node.channels.by_id or node.dialler.persistent):  # their waits name each peer
        return
    if alone_s >= (REGTEST_NO_PEERS_S if is_regtest else NO_PEERS_S):
        cause = f" ({node.bootstrap.failure})" if node.bootstrap.failure else ""
        yield f"the node has had no peers for {WaitLimit(alone_s)}, so it gets no gossip{cause}", FIND_PEERS


def _graph(node: Node) -> Iterator[tuple[str, str]]:
    record = node.graph_service.sync_record
    if record.unverified_s >= UNVERIFIED_S and not node.chain.failure:
        text = f"the graph lacks {record.unverified:,} channels whose funding outputs bitcoind cannot look up"
        yield f"{text}, so payments may find no route: {record.lookup_failure}", LOOK_UP_CHANNELS
    if (unsynced_s := node.gossip.unsynced_s) >= UNSYNCED_S and node.gossip.silent_source is None:
        text = f"the graph has not been synced with any peer for {WaitLimit(unsynced_s)}"
        yield f"{text}, so routes may be outdated", SYNC_GRAPH


def _fees(node: Node) -> Iterator[tuple[str, str]]:
    chain = node.chain
    if chain.lacks_fee_estimates and not (chain.failure or chain.health.is_blocks_only):
        sat_per_vbyte = chain.feerate_per_kw * WEIGHT_PER_VBYTE / 1_000
        text = f"bitcoind has no fee estimates, so fundings and closes pay the fallback of {sat_per_vbyte:g} sat/vB"
        yield text, ESTIMATE_FEES
