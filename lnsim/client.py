"""The client of a running node. It needs no extra."""

from node.client import *  # noqa: F403 - this is its public path
