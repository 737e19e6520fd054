"""The watchtower client: backs up every revoked state to the towers, over LND's protocol."""
