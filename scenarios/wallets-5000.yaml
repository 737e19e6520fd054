# Five thousand wallets come and go, 500 of them with channels: they are paid, and nothing is lost when a frontend is killed.
duration_s: 60
topology:
  cluster:
    backend: {handshakes_per_s: 5_000, lsp: {hold_s: 30}}
    channels: {max_peers_without_channels: 6_000}
  peers:
    shops: {count: 2, channels: {capacity_sat: 50_000_000, balance: 0.1}}
    wallets: {count: 500, channels: {capacity_sat: 200_000, balance: 0.9, announce: false}}
    browsers: {count: 4_500, ping_interval_s: 30, connect_per_s: 400}
workloads:
  - {run: wallets, group: wallets, payers: [shops], online_s: 40, offline_s: 5, rate_per_s: 10}
  - {run: connection_churn, group: browsers, rate_per_s: 75}
  - {run: kill, what: frontend, start_s: 25}
expect:
  - wallets.left >= 400
  - payments.success_ratio >= 0.9
