# Either side opens dual-funded channels, which the other matches, with RBF and lost connections: each ends up usable.
duration_s: 30
topology:
  cluster:
    wallet: {utxos: 40, utxo_sat: 1_000_000}
    backend: {dual_funding: {match_percent: 50}}
  peers:
    payers: {count: 3, channels: {}}
  chain: {block_interval_s: 1}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 4}
  - {run: dual_open, group: payers, start_s: 1, every_s: 6, interruptions: [disconnect]}
  - {run: dual_open, group: payers, start_s: 3, every_s: 8, bumps: 2, confirms: replaced, reorg: true}
expect:
  - dual_opens.completed >= 6
  - dual_opens.matched >= 4
  - dual_opens.bumped >= 4
