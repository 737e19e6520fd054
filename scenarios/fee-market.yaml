# Blocks fill while nine HTLCs come due, a peer closes six idle channels and a withdrawal waits: every HTLC is claimed in time.
duration_s: 30
modes: [world]
topology:
  cluster:
    frontends: 1
    channels: {to_self_delay: 12}
    wallet: {utxos: 4, utxo_sat: 200_000}
  peers:
    payers: {count: 3, channels: {capacity_sat: 5_000_000}}
    idle: {count: 1, channels: {each: 6, announce: false}}
  chain: {block_interval_s: 0.5}
workloads:
  # From 5 to 120 sat/vB, just as the hub force-closes for HTLCs that expire at block 51.
  - {run: fee_market, trace: [[0, 1_250], [19, 1_250], [22, 30_000], [32, 30_000], [56, 2_500]]}
  - {run: stuck_htlcs, group: payers, start_s: 0.7, htlcs: 3, amount_msat: [150_000_000, 400_000_000]}
  - {run: stuck_htlcs, group: payers, start_s: 1.7, htlcs: 3, amount_msat: [150_000_000, 400_000_000]}
  - {run: stuck_htlcs, group: payers, start_s: 2.7, htlcs: 3, amount_msat: [150_000_000, 400_000_000]}
  - {run: withdraw, group: idle, start_s: 8, amount_sat: 50_000, feerate_per_kw: 500}
  - {run: force_close, group: idle, start_s: 10.2, by: peer, channels: 6}
expect:
  - closes.stuck_htlcs == 9
  - claims.lost_sat == 0
