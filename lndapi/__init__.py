"""`lnd-api`: a separate process that serves LND's gRPC and REST APIs for our node, so LND's tools work."""

import node  # noqa: F401 - makes the module paths of earlier releases importable
