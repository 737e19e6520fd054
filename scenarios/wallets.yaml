# Wallets that come and go are paid through their provider, also while they are briefly offline and a frontend is killed.
duration_s: 30
topology:
  peers:
    shops: {count: 2, channels: {capacity_sat: 5_000_000, balance: 0.1}}
    wallets: {count: 8, channels: {capacity_sat: 200_000, balance: 0.9, announce: false}}
workloads:
  - {run: wallets, group: wallets, payers: [shops], online_s: 10, offline_s: 2}
  - {run: kill, what: frontend, start_s: 15}
expect:
  - wallets.paid_away >= 3
  - payments.success_ratio >= 0.8
