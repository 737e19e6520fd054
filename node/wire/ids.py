"""Distinct types for ids that are all bytes, so that the type checker tells them apart."""

from typing import NewType

ChannelId = NewType("ChannelId", bytes)  # 32 bytes: of the funding output, or temporary
NodeId = NewType("NodeId", bytes)  # 33 bytes: a public key
