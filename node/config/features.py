"""The `features` section: optional parts of the channel protocol."""

from typing import Annotated

from node.config.section import ConfigSection, about


class FeaturesConfig(ConfigSection, frozen=True):
    quiescence: Annotated[bool, about("Offer `option_quiesce`. `splicing` implies it.")] = False
    splicing: Annotated[
        bool, about("Offer `option_splice`. Do not turn it off while a splice is pending.")
    ] = False
    dual_funding: Annotated[
        bool,
        about(
            "Offer `option_dual_fund`. Channels with peers that offer it too are then opened by `open_channel2`, "
            "which has no push amount, batch or PSBT funding."
        ),
    ] = False
    zero_fee_commitments: Annotated[
        bool,
        about(
            "Offer `zero_fee_commitments`, and open such channels with peers that offer it too. Needs Bitcoin Core 29 "
            "or later."
        ),
    ] = False
