"""The handlers of LND's RPC methods, which translate each into calls of our node's API."""
