"""Sessions count: who is merely connected must not notice what becomes of the backend behind its frontend."""

from lnsim.scenario import workloads as wl
from lnsim.scenario.check import frontends
from lnsim.scenario.model import Scenario

# What goes on behind the frontends, or with other peers.
BEHIND = (
    *(wl.Payments, wl.Hodl, wl.ChannelChurn, wl.ForceClose, wl.Cheat, wl.Withhold, wl.Contest),
    *(wl.StuckHtlcs, wl.InvalidHtlcs, wl.PeerOffline, wl.Withdraw),
    *(wl.RpcErrors, wl.BitcoindRestart, wl.WalletFault),
    *(wl.SlowDisk, wl.DatabaseAway, wl.Mine, wl.Reorg, wl.FeeSpike, wl.BlockStall),
)


def may_lose_sessions(scenario: Scenario) -> bool:
    """Whether anything in it ends sessions of light peers, or may: frontends and links that are disturbed, storms."""
    return not all(_is_behind(workload, scenario) for workload in scenario.workloads)


def _is_behind(workload: wl.Workload, scenario: Scenario) -> bool:
    if isinstance(workload, wl.ReconnectStorm):
        return scenario.topology.peers[workload.group].channels is not None
    if isinstance(workload, wl.Kill | wl.Restart):
        return workload.what not in (wl.ANY_FRONTEND, *frontends(scenario))
    return isinstance(workload, BEHIND)
