"""Channels and books for a `Cluster`, by the builder and the checks of a run."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

from lnsim.commands.demo.options import star
from lnsim.run.builder import NetworkBuilder
from lnsim.run.checks import balances
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.scenario.model import Scenario
from lnsim.scenario.stage import PeerGroup


async def build_network(cluster):
    """The demo's: a channel with each peer, half of it on either side, and a session on every frontend."""
    topology = star([peer.name for peer in cluster.peers])
    stage = SimpleNamespace(
        scenario=Scenario(duration_s=1, topology=topology),
        groups={peer.name: PeerGroup(peer.name, topology.peers[peer.name], [peer]) for peer in cluster.peers},
        hub=cluster.api,
        hub_id=cluster.node_id,
        hub_address=cluster.address,
        frontend_addresses=cluster.frontend_addresses,
        frontends=cluster.frontends,
        chain=cluster,
    )
    await NetworkBuilder(stage, lambda *_: None).build(spread=True)


async def sessions(cluster):
    """Node id of every connected peer, and the frontend that holds its session."""
    return {
        peer["node_id"]: peer["frontend"] for peer in await cluster.api.call("peers") if peer["connected"]
    }


@asynccontextmanager
async def balanced_books(nodes, node_ids):
    """Gives a ledger. Afterwards every msat is where that says, no HTLC is left, and every channel is open."""
    ledger = ExpectedBalances(nodes, node_ids)
    before = await balances.read(nodes, None, ledger)
    assert not before.complaints
    yield ledger
    after = await balances.read(nodes, None, ledger)
    assert not [
        *after.complaints,
        *balances.disagreements(after.channels),
        *balances.unexplained(before, after, ledger),
    ]
    assert not balances.htlcs_left(after)
    assert not balances.lost_channels(before, after, ledger)
