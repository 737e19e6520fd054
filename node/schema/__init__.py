"""The HTTP API's schema: each call with its arguments, result and permission, in one module per subject."""
