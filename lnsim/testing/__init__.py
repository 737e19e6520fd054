"""A regtest cluster for an application's tests. docs/applications.md describes it."""

from lnsim.peers.foreign.driver import ProgramMissing
from lnsim.testing.cluster import Cluster, T
from lnsim.testing.lnd_endpoint import LndEndpoint
from lnsim.testing.peers import ExternalPeer, SimulatedPeer

__all__ = ["Cluster", "ExternalPeer", "LndEndpoint", "ProgramMissing", "SimulatedPeer"]

# T was a name of this module in release 0.3.0.
for _public in (Cluster, ExternalPeer, LndEndpoint, SimulatedPeer, T):
    _public.__module__ = __name__  # the only path that is promised
