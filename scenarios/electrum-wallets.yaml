# Electrum wallets pay shops and each other through this node, and are paid: both frontends die, and nobody loses a msat.
duration_s: 30
modes: [cluster]
topology:
  peers:
    wallets: {count: 2, implementation: electrum, channels: {capacity_sat: 5_000_000}}
    shops: {count: 2, channels: {capacity_sat: 5_000_000}}
  chain: {block_interval_s: 10}
workloads:
  - {run: payments, payers: [wallets, shops], payees: [wallets, shops, hub], rate_per_s: 3, amount_msat: [1_000, 50_000_000]}
  - {run: kill, what: f1, start_s: 8}
  - {run: kill, what: f2, start_s: 18}
expect:
  - payments.settled >= 40
  - payments.success_ratio >= 0.7
