"""Sending and receiving the node's own payments, and finding their routes."""
