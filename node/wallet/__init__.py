"""The on-chain wallet's rules: keys, addresses, UTXO tracking, coin selection and signing. No IO."""
