# Either side splices channels in and out, and replaces some by RBF: payments go on, and only fees are spent.
duration_s: 40
topology:
  peers:
    payers: {count: 4, channels: {}}
  chain: {block_interval_s: 1}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 8}
  - {run: splice, group: payers, start_s: 1, every_s: 4}
  - {run: splice, group: payers, start_s: 2, every_s: 6, bumps: 2, confirms: replaced, reorg: true}
  - {run: splice, group: payers, start_s: 3, every_s: 12, by: both}
expect:
  - splices.completed >= 10
  - splices.bumped >= 4
  - payments.success_ratio >= 0.99
