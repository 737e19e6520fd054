"""What a user can ask of the node. The HTTP API, the simulator and the tests all come through here."""

from node.backend.api.calls.attempt_calls import AttemptCalls
from node.backend.api.calls.backup_calls import BackupCalls
from node.backend.api.calls.book_calls import BookCalls
from node.backend.api.calls.channel_calls import ChannelCalls
from node.backend.api.calls.cluster_calls import ClusterCalls
from node.backend.api.calls.coin_calls import CoinCalls
from node.backend.api.calls.detail_calls import DetailCalls
from node.backend.api.calls.fee_calls import FeeCalls
from node.backend.api.calls.forward_calls import ForwardCalls
from node.backend.api.calls.ledger_calls import LedgerCalls
from node.backend.api.calls.lookup_calls import LookupCalls
from node.backend.api.calls.lsp_calls import LspCalls
from node.backend.api.calls.member_calls import MemberCalls
from node.backend.api.calls.message_calls import MessageCalls
from node.backend.api.calls.offer_calls import OfferCalls
from node.backend.api.calls.pair_calls import PairCalls
from node.backend.api.calls.payment_calls import PaymentCalls
from node.backend.api.calls.psbt_calls import PsbtCalls
from node.backend.api.calls.refund_calls import RefundCalls
from node.backend.api.calls.route_calls import RouteCalls
from node.backend.api.calls.settings_calls import SettingsCalls
from node.backend.api.calls.signing_calls import SigningCalls
from node.backend.api.calls.stress_calls import StressCalls
from node.backend.api.calls.upkeep_calls import UpkeepCalls
from node.backend.api.calls.wallet_calls import WalletCalls


class Commands(
    ClusterCalls,
    MemberCalls,
    SettingsCalls,
    PsbtCalls,
    ChannelCalls,
    PaymentCalls,
    OfferCalls,
    RefundCalls,
    AttemptCalls,
    RouteCalls,
    PairCalls,
    FeeCalls,
    BookCalls,
    LedgerCalls,
    WalletCalls,
    SigningCalls,
    CoinCalls,
    UpkeepCalls,
    StressCalls,
    LookupCalls,
    DetailCalls,
    BackupCalls,
    MessageCalls,
    ForwardCalls,
    LspCalls,
):
    """Every method raises Refused with a sentence for the user."""


CALLS = tuple(name for kind in Commands.__bases__ for name in vars(kind) if not name.startswith("_"))
# What may be asked with the password for reading: nothing that moves money, changes a state, or is a secret.
READS = frozenset(
    {
        "getinfo",
        "blocks",
        "cluster",
        "members",
        "backends",
        "role",
        "alarms",
        "waits",
        "channelbackup",
        "exportbackup",
        "verifybackup",
        "peers",
        "peerdetails",
        "channeldetails",
        "graphdetails",
        "transactiondetails",
        "addresses",
        "channels",
        "psbtopens",
        "lsp_orders",
        "closes",
        "htlcs",
        "invoices",
        "payments",
        "payment",
        "paymentdetails",
        "countpayments",
        "pairs",
        "probability",
        "graphnode",
        "graphchannel",
        "forwards",
        "days",
        "ledger",
        "events",
        "wallet",
        "walletstatus",
        "stress",
        "transactions",
        "coins",
        "verifymessage",
        "verifywithaddress",
        "received",
        "decode",
        "decodebolt12",
        "offers",
        "offer",
        "offerqr",
        "fees",
        "routes",
        "buildroute",
        "feerate",
        "graph",
    }
)

# Answers so long that one is made after the other.
LISTS = frozenset({"graph", "graphdetails", "payments", "invoices", "forwards", "ledger"})

# What may be asked with the password of a host that runs lntor, which strangers may reach and even take over.
TELLS = frozenset({"onion_address"})
