"""HTTP for all four programs: the one client of the node's API, and the server. It imports only `inputs` and `errors`."""
