# Either side force-closes channels during payments: pending HTLCs are claimed, and only fees are lost.
duration_s: 40
topology:
  cluster: {channels: {to_self_delay: 12}}
  peers:
    payers: {count: 4, channels: {each: 2}}
  chain: {block_interval_s: 3}
workloads:
  - {run: payments, payers: [payers, hub], payees: [payers, hub], rate_per_s: 8, amount_msat: [1_000_000, 50_000_000], timeout_s: 20}
  - {run: force_close, group: payers, start_s: 5, every_s: 8}
expect:
  - closes.forced >= 4
