"""The rules of accounting: ledger entries, what became of a closed channel's balance, and uptime. No IO."""
