"""Work that grows with channels, history or the graph is declared here, and runs in batches.

The lists of calls come from the two APIs, so a new call is measured, or fails for want of arguments.
"""

from collections import Counter, defaultdict
from functools import reduce
from operator import or_

from measured_work import measure

SMALL, LARGE = 20, 110
GROWTH = (LARGE - SMALL) // 2  # steps: half of the channels are online
BATCH = 8

NOT_MADE = {
    *("stop", "switchover", "drain", "undrain"),  # they end the run
    *("token", "revoketoken", "remove", "renew", "rotate_ca"),  # need a cluster's CA
    # need a state that the run does not reach
    *("bumpopen", "fundpsbt", "abandonchannel", "answeropen", "answerforward", "lsp_invoice"),
    *("migratewallet", "finishmigration", "abandon", "splitreserve", "endtowersession"),
    # lnd-api answers these alone
    *("Lightning.BakeMacaroon", "Lightning.CheckMacaroonPermissions", "Lightning.DeleteMacaroonID"),
    *("Lightning.ListMacaroonIDs", "Watchtower.GetInfo", "Signer.VerifyMessage"),
    # measured only as the node's own calls that they make, and so are lnd-api's streams
    *(
        "Invoices.SettleInvoice",
        "Lightning.AbandonChannel",
        "Lightning.BatchOpenChannel",
        "Lightning.ConnectPeer",
    ),
    *("Lightning.DisconnectPeer", "Lightning.VerifyChanBackup", "Peers.UpdateNodeAnnouncement"),
    *("Router.SendToRouteV2", "Router.XImportMissionControl", "Signer.SignMessage", "WalletKit.BumpFee"),
    *("WalletKit.BumpForceCloseFee", "WalletKit.FinalizePsbt", "WalletKit.FundPsbt", "WalletKit.LeaseOutput"),
    *("WalletKit.PublishTransaction", "WalletKit.ReleaseOutput", "WalletKit.RemoveTransaction"),
    *(
        "WalletKit.ListAddresses",
        "WalletKit.SendOutputs",
        "WalletKit.SignPsbt",
        "WalletKit.VerifyMessageWithAddr",
    ),
    *("WatchtowerClient.AddTower", "WatchtowerClient.DeactivateTower", "WatchtowerClient.GetTowerInfo"),
    *("WatchtowerClient.RemoveTower", "WatchtowerClient.TerminateSession"),
}

GROWS = {
    # lists and sums of everything
    *("alarms", "waits", "peers", "channels", "channeldetails", "channeldetails, closed", "htlcs", "closes"),
    *(
        "stress",
        "fees",
        "maintenance",
        "forwards",
        "forwards, two filters",
        "transactions",
        "ledger",
        "profit",
    ),
    *("graph", "graphdetails", "graphnode", "exportbackup", "verifybackup", "restorebackup", "metrics"),
    *(
        "Lightning.ChannelBalance",
        "Lightning.ClosedChannels",
        "Lightning.DescribeGraph",
        "Lightning.FeeReport",
    ),
    *("Lightning.ExportAllChannelBackups", "Lightning.ForwardingHistory", "Lightning.GetNetworkInfo"),
    *(
        "Lightning.GetNodeInfo",
        "Lightning.GetTransactions",
        "Lightning.ListAliases",
        "Lightning.ListChannels",
    ),
    # lnd-api picks these from such a list
    *("Lightning.ExportChannelBackup", "Lightning.PendingChannels", "WalletKit.GetTransaction"),
    *("WalletKit.ListSweeps", "WalletKit.PendingSweeps", "WalletKit.LabelTransaction"),
    # they concern every channel
    *("setfees", "setconfig", "setmaintenance", "invoice, too large", "the timers"),
    *("keysend, without a route", "rebalance", "payoffer", "a changed graph"),  # route searches
    *("a block", "a reorg", "an announcement", "confirmed fundings", "confirmed closes", "rescan"),  # blocks
    *("close", "forceclose", "bump"),  # the fee planner keeps UTXOs back for the other channels' HTLCs
}

# Functions that walk everything in one piece.
NOT_IN_BATCHES = {
    # a microsecond or less for each channel, which must not change meanwhile
    *("MaintenanceSwitch.connected_peers",),
    *("Sweeper._read_channels", "Sweeper._demand", "WatchRescanner.disconnected", "watches._undo"),
    *(
        "ChannelRecovery.restore",
        "ChannelRecovery._take_up",
        "StaticBackupWriter.learn",
    ),  # only in a recovery
    *("transaction._outputs", "UtxoTracker.is_relevant"),  # one transaction funds all channels of this test
}


def test_work_grows_only_where_it_is_declared_and_then_in_batches(monkeypatch):
    monkeypatch.setattr("node.runtime.batched_iteration.MAX_BATCH", BATCH)
    monkeypatch.setattr("node.backend.chain.watch.mempool_polling.MAX_PATIENT", BATCH)
    monkeypatch.setattr("node.backend.channels.inbound_channels.MAX_RANKED", BATCH)
    monkeypatch.setattr("node.backend.channels.inbound_channels.SHORTLISTED", BATCH)
    monkeypatch.setattr("node.backend.payments.pathfinding.BATCH", BATCH)
    monkeypatch.setattr("node.backend.payments.pathfinding.SCAN_BATCH", BATCH)
    monkeypatch.setattr("node.backend.payments.searches.SLICE_US", BATCH)
    monkeypatch.setattr("node.feebump.forecast.BATCH", BATCH)
    monkeypatch.setattr("node.pathfinding.topology.BATCH", BATCH)
    small, large = measure(SMALL, NOT_MADE), measure(LARGE, NOT_MADE)

    # Background work falls into different calls in the two runs, so a function must also grow over the whole run.
    before, after = (sum((meter.steps for meter in run.values()), Counter()) for run in (small, large))
    longest_before = reduce(or_, (meter.unbroken for meter in small.values()))
    grows, in_one_piece = {}, defaultdict(list)
    for name, meter in large.items():
        more = (meter.steps - small[name].steps).most_common()
        if functions := [(f, steps) for f, steps in more if steps >= GROWTH and after[f] > 2 * before[f]]:
            grows[name] = functions[:3]
        for function, steps in (meter.unbroken - longest_before).items():
            if steps >= GROWTH:
                in_one_piece[function].append(name)

    faults = [f"{name} grows, in {found}" for name, found in grows.items() if name not in GROWS]
    faults += [
        f"{f} does not yield, in {names}" for f, names in in_one_piece.items() if f not in NOT_IN_BATCHES
    ]
    assert not faults, "\n".join(faults)
    assert "ledger" in grows, "the meter sees growth"
    assert "watches._undo" in in_one_piece, "and work in one piece"
