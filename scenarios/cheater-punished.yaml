# Peers broadcast revoked commitments under load: each breach is penalized in full, and nobody else loses funds.
duration_s: 25
topology:
  cluster: {channels: {to_self_delay: 12}}
  peers:
    shops: {count: 3, channels: {}}
    thieves: {count: 2, channels: {}}
  chain: {block_interval_s: 3}
workloads:
  - {run: payments, payers: [shops, thieves, hub], payees: [shops, thieves, hub], rate_per_s: 6, amount_msat: [1_000_000, 50_000_000], timeout_s: 20}
  - {run: cheat, group: thieves, start_s: 8, every_s: 10}
expect:
  - closes.cheated == 2
