# Shops and private wallets are paid by BOLT 12 offers over blinded paths, while a frontend and the backend are killed.
duration_s: 30
topology:
  peers:
    shops: {count: 2, channels: {}}
    wallets: {count: 2, channels: {announce: false}}
workloads:
  - {run: payments, payers: [shops, wallets, hub], payees: [shops, wallets], rate_per_s: 3, keysend: 0, offers: 1}
  - {run: kill, what: frontend, start_s: 10}
  - {run: kill, what: backend, start_s: 20}
expect:
  - payments.to_offers >= 50
  - payments.success_ratio >= 0.85
