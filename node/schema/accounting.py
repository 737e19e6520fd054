"""API schema: the on-chain ledger and the daily totals."""

from typing import TypedDict

from node.schema.call import Permission, call
from node.schema.invoices import InvoiceInfo


class DayTotals(TypedDict):
    """The totals of one day (UTC). `day` counts days since 1970."""

    date: str
    day: int
    forwarded: int
    not_forwarded: int
    forwarded_msat: int
    forward_fees_msat: int
    sent: int
    not_sent: int
    sent_msat: int
    sent_fees_msat: int
    received: int
    received_msat: int
    lost_sat: int
    rebalanced: int
    rebalanced_msat: int
    rebalance_fees_msat: int


class LedgerEntry(TypedDict):
    """How one transaction changed the funds in the wallet and in channels."""

    time_s: int
    what: str
    wallet_msat: int
    channels_msat: int
    fee_msat: int
    txid: str
    block_height: int | None
    channel_ids: list[str]
    node_ids: list[str]
    address: str | None
    description: str


class LedgerInfo(TypedDict):
    """The on-chain ledger as of entry `number`."""

    number: int
    channels_msat: int
    has_unknown_pushes: bool
    entries: list[LedgerEntry]
    stranded: list[InvoiceInfo]
    days: list[DayTotals]


class AccountingCalls:
    """Accounting."""

    @call(Permission.READ, is_large=True)
    def ledger(self) -> LedgerInfo:
        """List every deposit, withdrawal, open, push, splice, close, CPFP and sweep, with its fee, oldest first.

        Transactions in the mempool count; replaced and evicted ones do not. `channels_msat` (ours in channels, including
        unswept outputs) and `days` are as of entry `number`, so payments, invoices and forwards below it add up with them.
        """

    @call(Permission.READ)
    def days(self) -> list[DayTotals]:
        """List daily totals (UTC) of forwards, payments sent and payments received, oldest first."""
