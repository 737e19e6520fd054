"""On-chain ledger entries. Each changes the wallet or channel balance, or moves funds between them."""

from collections.abc import Iterable
from enum import StrEnum

from msgspec import Struct

from node.channel.model import Channel


class LedgerEntryKind(StrEnum):
    DEPOSIT = "deposit"
    WITHDRAWAL = "withdrawal"
    TRANSFER = "transfer"  # within the wallet
    OPEN = "open"
    PUSH = "push"
    SPLICE = "splice"
    CLOSE = "close"
    CPFP = "cpfp"
    SWEEP = "sweep"
    DUST = "dust"
    PENALTY = "penalty"
    LOST = "lost"
    RECOVERY = "recovery"


class OnChainEntry(Struct, frozen=True, gc=False):
    """`fee_msat` is part of the two changes. The time is the wallet's for the transaction, else that of the block."""

    kind: LedgerEntryKind
    description: str
    txid: bytes
    height: int  # 0: unconfirmed
    wallet_msat: int = 0
    channels_msat: int = 0
    fee_msat: int = 0
    channels: tuple[Channel, ...] = ()
    script: bytes = b""  # that a deposit or a withdrawal paid


def distinct(channels: Iterable[Channel]) -> tuple[Channel, ...]:
    return tuple({each.channel_id: each for each in channels}.values())
