# The steady load of `soak` at six times its rates, for measure.py.
duration_s: $duration_s
modes: [cluster]
topology:
  cluster:
    backend: {flush_interval_s: 10, keep_expired_invoices_s: 20}
  graph: {channels: 500, nodes: 150}
  peers:
    shops: {count: 2, channels: {capacity_sat: 15_000_000}}
    movers: {count: 2, channels: {capacity_sat: 15_000_000}}
    visitors: {count: 20, listens: true}
    gossips: {count: 4}
  chain: {block_interval_s: 0.833}
workloads:
  - {run: gossip_storm, group: gossips, rate_per_s: 12}
  - {run: payments, name: steady, payers: [shops, movers, hub], payees: [shops, movers, hub], rate_per_s: 4.8, keysend: 0.3, offers: 0.1, amount_msat: [100_000, 5_000_000]}
  - {run: connection_churn, group: visitors, rate_per_s: 3}
  - {run: sync_storm, group: visitors, start_s: 10, every_s: 50}
  - {run: peer_offline, group: movers, start_s: 5, every_s: 20, for_s: 1}
  - {run: channel_churn, group: movers, duration_s: $churn_s, rate_per_s: 12/min, arrivals: fixed, capacity_sat: 100_000, open_for_s: 10, announce: true}
  - {run: withdraw, group: movers, start_s: 17, every_s: 30}
