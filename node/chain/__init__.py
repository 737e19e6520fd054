"""Which of several bitcoinds to follow, how far to trust its fee estimates, and whether our view is current. No IO."""
