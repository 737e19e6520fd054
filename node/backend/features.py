"""The feature bits that the node announces."""

from node.wire.features import Feature, Features

FEATURES = Features.of(
    compulsory=(Feature.VAR_ONION_OPTIN, Feature.OPTION_STATIC_REMOTEKEY, Feature.PAYMENT_SECRET),
    optional=(
        Feature.OPTION_DATA_LOSS_PROTECT,
        Feature.OPTION_UPFRONT_SHUTDOWN_SCRIPT,
        Feature.GOSSIP_QUERIES,
        Feature.GOSSIP_QUERIES_EX,
        Feature.BASIC_MPP,
        Feature.OPTION_SUPPORT_LARGE_CHANNEL,
        Feature.OPTION_ANCHORS,
        Feature.OPTION_ROUTE_BLINDING,
        Feature.OPTION_SHUTDOWN_ANYSEGWIT,
        Feature.OPTION_ATTRIBUTION_DATA,
        Feature.OPTION_ONION_MESSAGES,
        Feature.OPTION_PROVIDE_STORAGE,
        Feature.OPTION_CHANNEL_TYPE,
        Feature.OPTION_SCID_ALIAS,
        Feature.OPTION_ZEROCONF,
        Feature.OPTION_SIMPLE_CLOSE,
        Feature.KEYSEND,
        Feature.HTLC_ENDORSEMENT,
    ),
)


def offered(*, is_lsp: bool) -> Features:
    # blip50.feature.client
    return FEATURES | Features.of(optional=(Feature.OPTION_SUPPORTS_LSPS,)) if is_lsp else FEATURES
