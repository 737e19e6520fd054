"""`lnsim run` with LDK in the middle of a network, or Electrum at its edge: started by it, and commanded like a peer of ours."""

import pytest
from lnsim_command import lnsim_run
from processes import WHERE, require

from lnsim.metrics.recorder import failures

pytestmark = pytest.mark.interop

THREE_HOPS = """
# Payments cross this node and LDK, both ways, and LDK pays too.
duration_s: 8
modes: [cluster]
topology:
  peers:
    people: {count: 1}
    ldks: {count: 1, implementation: ldk}
    shops: {count: 1}
  channels:
    - {of: [people, hub, ldks, shops], capacity_sat: 5_000_000}
workloads:
  - {run: payments, payers: [people, shops], payees: [people, shops], rate_per_s: 4, amount_msat: [1_000, 10_000_000]}
  - {run: payments, payers: [ldks], payees: [people, shops, hub], rate_per_s: 2, amount_msat: [1_000, 1_000_000]}
  - {run: kill, what: frontend, start_s: 3}
expect:
  - payments.settled >= 15
  - payments.success_ratio >= 0.6
"""


CHURN = """
# LDK opens channels with the node under test and closes them again, and keeps some of what it is paid for a while.
duration_s: 10
modes: [cluster]
topology:
  cluster: {channels: {max_pending_per_peer: 20}}  # on a slow machine all of them are pending at once
  peers:
    people: {count: 1, channels: {}}
    ldks: {count: 1, implementation: ldk, channels: {}}
  chain: {block_interval_s: 0.5}
workloads:
  - {run: channel_churn, group: ldks, rate_per_s: 0.6, open_for_s: 1, duration_s: 7}
  - {run: payments, payers: [people], payees: [ldks], rate_per_s: 2}
  # Each holder makes one payment at least, however slow the machine is.
  - {run: hodl, payers: [people], payees: [ldks], in_flight: 2, hold_s: 1, fail: 0, amount_msat: [1_000, 2_000_000]}
  - {run: hodl, payers: [people], payees: [ldks], in_flight: 1, hold_s: 1, fail: 1, amount_msat: [1_000, 2_000_000]}
  # Cancelled before its HTLC arrives.
  - {run: hodl, payers: [people], payees: [ldks], in_flight: 1, hold_s: 0.001, fail: 1, duration_s: 2}
expect:
  - channels.closed >= 1
  - channels.not_opened == 0
  - hodl.settled >= 2
  - hodl.failed >= 2
"""


BY_FORCE = """
# Channels with LDK end by force, by either side, while it holds payments: the chain decides about them.
duration_s: 8
modes: [cluster]
topology:
  peers:
    people: {count: 1, channels: {}}
    ldks: {count: 1, implementation: ldk, channels: {each: 3}}
  chain: {block_interval_s: 0.5}
workloads:
  - {run: payments, payers: [people, ldks], payees: [ldks, people], rate_per_s: 3, amount_msat: [1_000, 5_000_000]}
  - {run: hodl, payers: [people], payees: [ldks], in_flight: 4, hold_s: 3, amount_msat: [3_000_000, 8_000_000]}
  - {run: force_close, group: ldks, by: hub, start_s: 3}
  - {run: force_close, group: ldks, by: peer, start_s: 5}
expect:
  - closes.forced == 2
"""


ELECTRUM = """
# Electrum pays and is paid through this node. The one frontend dies; that all can pay afterwards is an invariant.
duration_s: 9
modes: [cluster]
topology:
  cluster: {frontends: 1}
  peers:
    wallets: {count: 1, implementation: electrum, channels: {}}
    shops: {count: 1, channels: {}}
workloads:
  - {run: payments, name: spent, payers: [wallets], payees: [shops], rate_per_s: 4, arrivals: fixed, count: 2}
  - {run: payments, name: earned, payers: [shops], payees: [wallets], rate_per_s: 4, arrivals: fixed, count: 2}
  # These meet the kill, and may fail.
  - {run: payments, payers: [wallets, shops], payees: [shops, wallets], rate_per_s: 4, start_s: 7}
  - {run: kill, what: frontend, start_s: 8}
expect:
  - spent.payments.settled >= 2
  - earned.payments.settled >= 2
"""


async def test_electrum_pays_and_is_paid_and_outlives_a_frontend(tmp_path, monkeypatch):
    require("electrum")
    monkeypatch.setenv("ELECTRUM", str(WHERE["electrum"]))
    status, result, err = await lnsim_run(tmp_path / "wallets.yaml", ELECTRUM)
    assert (status, result and result["complaints"]) == (0, []), err + unmet(result)
    assert result["versions"]["wallets"].startswith("Electrum ")


@pytest.mark.timeout(400)
@pytest.mark.parametrize("text", [CHURN, BY_FORCE], ids=["churn", "by force"])
async def test_channels_with_ldk_come_and_go(tmp_path, text):
    require("ldk")
    status, result, err = await lnsim_run(tmp_path / "run.yaml", text)
    assert (status, result and result["complaints"]) == (0, []), err + unmet(result)


async def test_payments_cross_ldk_and_this_node(tmp_path):
    require("ldk")
    status, result, err = await lnsim_run(tmp_path / "hops.yaml", THREE_HOPS)
    assert (status, result and result["complaints"]) == (0, []), err + unmet(result)
    assert result["versions"]["ldks"].startswith("LDK ")
    assert "ldks1.rss_mb.last" in result["metrics"]


async def test_a_missing_program_is_refused_with_the_remedy(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("LND", raising=False)
    text = THREE_HOPS.replace("implementation: ldk", "implementation: lnd")
    status, result, err = await lnsim_run(tmp_path / "hops.yaml", text)
    assert (status, result) == (2, None)
    assert err.splitlines() == [
        "lnsim: topology.peers.ldks.implementation: there is no lnd in PATH; install it, or say where it is: LND=/path/to/lnd"
    ]


def unmet(result):
    """The checks that do not hold, and the reasons of all that failed in the run."""
    if not result:
        return ""
    checks = (*result["expectations"], *result["invariants"])
    return f"{[(each['text'], each['value']) for each in checks if not each['holds']]} {failures(result['metrics'])}"
