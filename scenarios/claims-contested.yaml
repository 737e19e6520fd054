# Payees fight for expired HTLCs by outbidding, replacement cycling and pinning, and the forwarder loses only fees.
duration_s: 30
topology:
  cluster: {channels: {to_self_delay: 12}}
  peers:
    payers: {count: 3, channels: {each: 2, capacity_sat: 2_000_000}}
    rivals: {count: 4, channels: {}}
  chain: {block_interval_s: 3, min_feerate_per_kw: 500}
workloads:
  - {run: payments, payers: [payers], payees: [payers, rivals], rate_per_s: 4, amount_msat: [1_000_000, 20_000_000], timeout_s: 20}
  - {run: contest, payers: [payers], group: rivals, ways: [late], start_s: 4}
  - {run: contest, payers: [payers], group: rivals, ways: [cycle], start_s: 8}
  - {run: contest, payers: [payers], group: rivals, ways: [pin], start_s: 12}
  - {run: contest, payers: [payers], group: rivals, ways: [crowd], start_s: 16}
  - {run: force_close, group: payers, start_s: 20}
expect:
  - closes.contested == 4
  - closes.given_way >= 2
