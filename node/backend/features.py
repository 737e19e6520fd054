"""The feature bits that the node announces."""

from collections.abc import Collection

from node.config.features import FeaturesConfig
from node.link.messages import INTERACTIVE_TX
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
# A frontend without that capability disconnects at some of their messages, and drops the others.
NEED_INTERACTIVE_TX = Features.of(
    optional=(Feature.OPTION_QUIESCE, Feature.OPTION_SPLICE, Feature.OPTION_DUAL_FUND)
)


def offered(*, is_lsp: bool) -> Features:
    # blip50.feature.client
    return FEATURES | Features.of(optional=(Feature.OPTION_SUPPORTS_LSPS,)) if is_lsp else FEATURES


def configured(config: FeaturesConfig) -> Features:
    """The bits that the `features` section adds."""
    wanted = {
        Feature.OPTION_QUIESCE: config.quiescence or config.splicing,
        Feature.OPTION_SPLICE: config.splicing,
        Feature.OPTION_DUAL_FUND: config.dual_funding,
        Feature.ZERO_FEE_COMMITMENTS: config.zero_fee_commitments,
    }
    return Features.of(optional=tuple(feature for feature, is_on in wanted.items() if is_on))


def through(capabilities: Collection[str], features: Features) -> Features:
    """The features that are offered through a frontend with these capabilities."""
    return features if INTERACTIVE_TX in capabilities else Features(features.bits & ~NEED_INTERACTIVE_TX.bits)
