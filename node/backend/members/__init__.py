"""Who belongs to the cluster: members, join tokens, revocations and the CA."""
