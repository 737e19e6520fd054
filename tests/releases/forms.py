"""The form of everything that is stored, line by line: what a release has to read of those before it."""

from collections.abc import Iterator, Mapping
from enum import Enum
from types import NoneType
from typing import get_args, get_origin, get_type_hints

from msgspec import NODEFAULT, Struct
from msgspec.structs import fields

from node.accounting.observation import Run
from node.accounting.outages import PeerHistory
from node.backend.books.allowance import DailySpend
from node.backend.chain.stress.losses import HtlcLoss
from node.backend.chain.wallet.bump_inputs import BumpInput
from node.backend.chain.wallet.fundings import UtxoLockRecord
from node.backend.chain.wallet.health import LastWalletAddress
from node.backend.chain.wallet.leases import UtxoLease
from node.backend.chain.wallet.shared_txs import SignedSharedTx, WalletShare
from node.backend.graph.announcer import PeerRoutingPolicy
from node.backend.offers.issuing import OwnOffer
from node.backend.offers.refunding import OwnRefund
from node.backend.payments.mission_control import Stored
from node.backend.payments.receiving import InvoiceRecord
from node.backend.peers.uptime import ChannelSpan
from node.backend.recovery.backup_sequence import SealedSequences
from node.backend.store.store import SCHEMA
from node.backend.towers.records import SessionRecord, TowerRecord
from node.channel.model import STORED_FORM
from node.channel.onchain.revoked import LegacyRevokedCommitment, RevocationLogEntry
from node.config.stored import SettingsRecord
from node.payment.forward import ForwardCircuit
from node.payment.lsps.order import ChannelOrder
from node.payment.routing_policy import PolicyHistory, PolicyOverride
from node.payment.send import OutgoingPayment

# By table: what its column `data` holds (`value` of meta, for one of its keys).
STORED = {
    "channels": STORED_FORM,
    "revoked": LegacyRevokedCommitment,
    "gone_htlcs": tuple[RevocationLogEntry, ...],
    "forwards": ForwardCircuit,
    "invoices": InvoiceRecord,
    "offers": OwnOffer,
    "refunds": OwnRefund,
    "payments": OutgoingPayment,
    "peer_terms": PeerRoutingPolicy,
    "fees": PolicyOverride,
    "own_terms": PolicyHistory,
    "learned": Stored,
    "lsp_orders": ChannelOrder,
    "towers": TowerRecord,
    "tower_sessions": SessionRecord,
    "peer_uptime": PeerHistory,
    "channel_uptime": ChannelSpan,
    "meta": UtxoLockRecord,
    "meta htlc_losses": list[HtlcLoss],
    "meta wallet_address": LastWalletAddress,
    "meta backup_sequence": SealedSequences,
    "meta leases": UtxoLease,
    "meta fee_bump_inputs": BumpInput,
    "meta shared_transactions": SignedSharedTx,
    "meta wallet_share": WalletShare,
    "meta allowance": DailySpend,
    "meta settings": SettingsRecord,
    "meta observation_last_run": Run,
}


def forms() -> list[str]:
    tables = [" ".join(statement.split()) for statement in SCHEMA.split(";")]
    return tables + [line for table, kind in STORED.items() for line in _lines(table, kind)]


def _lines(path: str, kind: object) -> Iterator[str]:
    """Names of types don't count, those of fields do, also where only their places are stored."""
    arguments = get_args(kind)
    if isinstance(kind, type) and issubclass(kind, Struct):
        yield from _fields(path, kind)
    elif isinstance(kind, type) and issubclass(kind, Enum):
        yield from (f"{path}.{member.value!r}" for member in kind)
    elif get_origin(kind) in (dict, Mapping):
        yield from _lines(f"{path}{{{arguments[0].__name__}}}", arguments[1])
    elif arguments:
        sequence = get_origin(kind) in (tuple, frozenset, list)
        for number, argument in enumerate(arguments):
            if argument not in (Ellipsis, NoneType):
                yield from _lines(f"{path}[{number}]" if sequence else f"{path}?", argument)
    else:
        yield f"{path}: {getattr(kind, '__name__', kind)}"


def _fields(path: str, kind: type[Struct]) -> Iterator[str]:
    config, hints = kind.__struct_config__, get_type_hints(kind)
    if config.tag is not None:
        path += f"<{config.tag}>"
    for number, field in enumerate(fields(kind)):
        place = f"{path}.{number}:{field.name}" if config.array_like else f"{path}.{field.encode_name}"
        if field.default is NODEFAULT and field.default_factory is NODEFAULT:
            place += "!"  # has no default
        yield from _lines(place, hints[field.name])
