"""LND's API in front of a node of ours, so that the tools made for LND run unchanged; a process of its own."""

import node  # noqa: F401 - makes the module paths of earlier releases importable
