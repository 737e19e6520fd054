# Wallets buy channels by LSPS2, come and go, and are paid while they are briefly offline and while a frontend is killed.
duration_s: 30
topology:
  cluster:
    backend: {lsp: {lsps2: true, hold_s: 20}}
    wallet: {utxos: 12, utxo_sat: 1_000_000}
  peers:
    shops: {count: 2, channels: {capacity_sat: 5_000_000, balance: 0.1}}
    wallets: {count: 8, channels: {each: 0}}
workloads:
  - {run: wallets, group: wallets, payers: [shops], online_s: 10, offline_s: 2}
  - {run: kill, what: frontend, start_s: 15}
expect:
  - wallets.channels_bought >= 5
  - wallets.paid_away >= 3
  - payments.success_ratio >= 0.8
