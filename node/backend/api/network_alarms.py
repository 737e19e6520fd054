"""Alarms for what a node needs of the public network: peers, a current graph, and fee estimates."""

from collections.abc import Iterator

from node.backend.api.cause_alarms import ChainUnreachable, NoFrontend
from node.backend.node import Node
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.database import CANNOT_COMMIT
from node.waits.wait_table import WaitLimit

NO_PEERS_S, REGTEST_NO_PEERS_S = 60.0, 1_800.0
UNVERIFIED_S = 60.0  # bitcoind restarts in less
UNSYNCED_S = 1_800.0  # LND needs some 20 minutes to send mainnet's graph to one peer
WEIGHT_PER_VBYTE = 4


class NoPeers(Alarm, subject=Subject.CHANNELS, caused_by=(*CANNOT_COMMIT, NoFrontend)):
    """The node has had no peer for a minute, so it gets no gossip. The alarm says why DNS seeds gave none.

    Check the frontends' outbound connections, or name a public node in the setting `peers`.
    """


class UnverifiedChannels(Alarm, subject=Subject.CHAIN, caused_by=(ChainUnreachable,)):
    """bitcoind cannot look up the funding outputs of announced channels, so the graph lacks them.

    After `loadtxoutset`, wait for the background sync. Otherwise read bitcoind's log. The node retries.
    """


class GraphNotSynced(Alarm, subject=Subject.CHANNELS, caused_by=(*CANNOT_COMMIT, ChainUnreachable)):
    """Peers have been asked for 30 minutes, and no gossip sync has finished. Routes may be outdated.

    On a slow bitcoind, wait while `lnnode info` shows more channels. Otherwise connect to a public node.
    """


class NoFeeEstimates(Alarm, subject=Subject.CHAIN, caused_by=(ChainUnreachable,)):
    """bitcoind has no fee estimates, so fundings, withdrawals and closes pay `channels.feerate_per_kw`.

    Give `--sat-per-vbyte` until bitcoind has seen transactions confirm for some blocks.
    """


def network_alarms(node: Node) -> Iterator[Alarm]:
    yield from _peers(node)
    yield from _graph(node)
    yield from _fees(node)


def _peers(node: Node) -> Iterator[Alarm]:
    alone_s, is_regtest = node.bootstrap.alone_s, node.config.network == "regtest"
    if is_regtest and (node.channels.by_id or node.dialler.persistent):  # their waits name each peer
        return
    if alone_s >= (REGTEST_NO_PEERS_S if is_regtest else NO_PEERS_S):
        cause = f" ({node.bootstrap.failure})" if node.bootstrap.failure else ""
        yield NoPeers(
            f"the node has had no peers for {WaitLimit(alone_s)}, so it gets no gossip{cause}",
            "check the frontends' outbound connections, or name a public node with `lnnode config set peers "
            "NODE_ID@HOST:PORT`",
            urgent=False,
        )


def _graph(node: Node) -> Iterator[Alarm]:
    record = node.graph_service.sync_record
    if record.unverified_s >= UNVERIFIED_S:
        yield UnverifiedChannels(
            f"the graph lacks {record.unverified:,} channels whose funding outputs bitcoind cannot look up, so "
            f"payments may find no route: {record.lookup_failure}",
            "after `loadtxoutset`, wait for the background sync (`bitcoin-cli getchainstates`); otherwise check "
            "bitcoind's log. The node retries by itself",
            urgent=False,
        )
    # peers that ignore our queries have the alarm of their wait
    if (unsynced_s := node.gossip.unsynced_s) >= UNSYNCED_S and node.gossip.silent_source is None:
        yield GraphNotSynced(
            f"the graph has not been synced with any peer for {WaitLimit(unsynced_s)}, so routes may be outdated",
            "a first sync on a slow bitcoind takes hours, and `lnnode info` shows its progress; otherwise "
            "`lnnode connect NODE_ID@HOST:PORT` to a public node",
            urgent=False,
        )


def _fees(node: Node) -> Iterator[Alarm]:
    chain = node.chain
    if chain.lacks_fee_estimates and not chain.health.is_blocks_only:  # which has its own alarm
        sat_per_vbyte = chain.feerate_per_kw * WEIGHT_PER_VBYTE / 1_000
        yield NoFeeEstimates(
            f"bitcoind has no fee estimates, so fundings and closes pay the fallback of {sat_per_vbyte:g} sat/vB",
            "bitcoind estimates fees once it has seen transactions confirm for some blocks; until then give "
            "--sat-per-vbyte, or set channels.feerate_per_kw",
            urgent=False,
        )
