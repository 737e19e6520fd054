# Payees force-close or vanish, and reveal preimages only on-chain or never: the forwarder claims upstream in time.
duration_s: 30
topology:
  cluster: {channels: {to_self_delay: 12}}
  peers:
    payers: {count: 3, channels: {each: 2, capacity_sat: 2_000_000}}
    sly: {count: 3, channels: {}}
    lost: {count: 1, channels: {}}
  chain: {block_interval_s: 3}
workloads:
  - {run: payments, payers: [payers], payees: [payers, sly], rate_per_s: 4, amount_msat: [1_000_000, 20_000_000], timeout_s: 20}
  - {run: withhold, payers: [payers], group: sly, start_s: 4, every_s: 8, never: 0.4}
  - {run: withhold, payers: [payers], group: lost, start_s: 6, silent: true}
expect:
  - closes.withheld >= 3
