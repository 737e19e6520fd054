"""The one client of the node's HTTP API, with plain data in and out. It imports only `inputs` and `errors`."""
