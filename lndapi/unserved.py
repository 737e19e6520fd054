"""The calls of LND 0.21 that are not served. Each is refused with its reason, and with what to use instead."""

from typing import NamedTuple

from lndapi.errors import GrpcCode, LndError


class UnservedCall(NamedTuple):
    uri: str
    verb: str  # of its REST binding
    path: str
    reason: str

    @property
    def refusal(self) -> LndError:
        return LndError(GrpcCode.UNIMPLEMENTED, f"{self.uri.rpartition('/')[2]}: {self.reason}")


def _group(service: str, reason: str, **bindings: str) -> list[UnservedCall]:
    return [
        UnservedCall(f"/{service}/{name}", binding.split()[0], binding.split()[1], reason)
        for name, binding in bindings.items()
    ]


LIGHTNING, ROUTER = "lnrpc.Lightning", "routerrpc.Router"
SIGNER, WALLET = "signrpc.Signer", "walletrpc.WalletKit"

UNSERVED = (
    *_group(
        "autopilotrpc.Autopilot",
        "the node has no autopilot; use OpenChannel or BatchOpenChannel",
        Status="GET /v2/autopilot/status",
        ModifyStatus="POST /v2/autopilot/modify",
        QueryScores="GET /v2/autopilot/scores",
        SetScores="POST /v2/autopilot/scores",
    ),
    *_group(
        "devrpc.Dev",
        "it is for LND's developers; use `lnsim` to test with a made-up network",
        ImportGraph="POST /v2/dev/importgraph",
        Quiesce="POST /v2/dev/quiesce",
    ),
    *_group(
        "invoicesrpc.Invoices",
        "the node credits an invoice only with what its HTLCs carry; use AddHoldInvoice to decide on a payment",
        HtlcModifier="POST /v2/invoices/htlcmodifier",
    ),
    *_group(
        LIGHTNING,
        "the node is several processes, and a standby may take over; use your service manager, or the call `stop` of the node's API",
        StopDaemon="POST /v1/stop",
    ),
    *_group(
        LIGHTNING,
        "no program can sit between a caller and the node; use BakeMacaroon to restrict a caller",
        RegisterRPCMiddleware="POST /v1/middleware",
    ),
    *_group(
        LIGHTNING,
        "the node uses onion messages only for BOLT 12 and relaying; use `lnnode offer`, or SendCustomMessage",
        SendOnionMessage="POST /v1/onionmessage",
        SubscribeOnionMessages="GET /v1/onionmessage/subscribe",
    ),
    *_group(
        LIGHTNING,
        "the node keeps no record for each HTLC; use SubscribeHtlcEvents, ForwardingHistory or LookupInvoice",
        LookupHtlcResolution="GET /v1/htlc-resolution/{chan_id}/{htlc_index}",
    ),
    *_group(
        "lnrpc.WalletUnlocker",
        "the wallet is always unlocked; use `lnnode init` to create a node, and `lnnode recover` to restore one",
        GenSeed="GET /v1/genseed",
        InitWallet="POST /v1/initwallet",
        UnlockWallet="POST /v1/unlockwallet",
        ChangePassword="POST /v1/changepassword",
    ),
    *_group(
        "neutrinorpc.NeutrinoKit",
        "the node follows the chain through bitcoind; use ChainKit for blocks",
        Status="GET /v2/neutrino/status",
        AddPeer="POST /v2/neutrino/addpeer",
        DisconnectPeer="POST /v2/neutrino/disconnect",
        IsBanned="GET /v2/neutrino/isbanned",
        GetBlockHeader="GET /v2/neutrino/blockheader/{hash}",
        GetBlock="GET /v2/neutrino/block/{hash}",
        GetCFilter="GET /v2/neutrino/cfilter/{hash}",
        GetBlockHash="GET /v2/neutrino/blockhash/{height}",
    ),
    *_group(
        ROUTER,
        "the node's estimator has no settings; use `time_pref` of a payment, or XImportMissionControl",
        SetMissionControlConfig="POST /v2/router/mccfg",
    ),
    *_group(
        ROUTER,
        "`lnnode profit` and `lnnode history` are computed from the forwards, and would disagree without them; "
        "use `start_time` of ForwardingHistory to leave old ones out",
        DeleteForwardingHistory="POST /v2/router/fwdhistory/delete",
    ),
    *_group(
        ROUTER,
        "each channel has one alias, which the node draws; use ListAliases to see them",
        XAddLocalChanAliases="POST /v2/router/x/addaliases",
        XDeleteLocalChanAliases="POST /v2/router/x/deletealiases",
        XFindBaseLocalChanAlias="POST /v2/router/x/findbasealias",
    ),
    *_group(
        SIGNER,
        "a shared key of the node key would decrypt the onions sent to this node; use a key of your program's own",
        DeriveSharedKey="POST /v2/signer/sharedkey",
    ),
    *_group(
        SIGNER,
        "signrpc signs only messages, so that no caller can spend a channel; use SignPsbt for the wallet's inputs",
        SignOutputRaw="POST /v2/signer/signraw",
        ComputeInputScript="POST /v2/signer/inputscript",
    ),
    *_group(
        SIGNER,
        "the node has no MuSig2 signer; use a library with a key of your program's own",
        MuSig2CombineKeys="POST /v2/signer/musig2/combinekeys",
        MuSig2CreateSession="POST /v2/signer/musig2/createsession",
        MuSig2RegisterNonces="POST /v2/signer/musig2/registernonces",
        MuSig2RegisterCombinedNonce="POST /v2/signer/musig2/registercombinednonce",
        MuSig2GetCombinedNonce="POST /v2/signer/musig2/getcombinednonce",
        MuSig2Sign="POST /v2/signer/musig2/sign",
        MuSig2CombineSig="POST /v2/signer/musig2/combinesig",
        MuSig2Cleanup="POST /v2/signer/musig2/cleanup",
    ),
    *_group(
        WALLET,
        "the node lends no keys to other programs; use NextAddr for an address, and GetInfo for the node's key",
        DeriveKey="POST /v2/wallet/key",
        DeriveNextKey="POST /v2/wallet/key/next",
    ),
    *_group(
        WALLET,
        "the wallet has only the keys of its seed; use a watch-only wallet in bitcoind for others",
        ImportAccount="POST /v2/wallet/accounts/import",
        ImportPublicKey="POST /v2/wallet/key/import",
        ImportTapscript="POST /v2/wallet/tapscript/import",
    ),
    *_group(
        WALLET,
        "the node checks transactions one by one against its channels; use PublishTransaction, or BumpFee for CPFP",
        SubmitPackage="POST /v2/wallet/tx/package",
    ),
)
