"""What a channel, payment or order may wait for, for how long, and what happens then. No IO."""
