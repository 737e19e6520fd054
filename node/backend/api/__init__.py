"""The backend's API: its HTTP server, and the handlers of the calls in `node.schema`."""
