"""Accounting and history: completed forwards, daily totals, the on-chain ledger and event streams."""
