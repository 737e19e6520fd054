"""The `lsp` section: the prices, limits and timeouts of the channels that the node sells."""

from typing import Annotated

from msgspec import Meta

from node.config.section import ConfigSection, about

MAX_SAT = 1_000_000_000  # of a channel


class LspConfig(ConfigSection, frozen=True):
    lsps1: Annotated[bool, about("Sell channels that are paid in advance by invoice (LSPS1).")] = False
    lsps2: Annotated[bool, about("Open a JIT channel when a client's first payment arrives (LSPS2).")] = False
    tokens: Annotated[
        tuple[Annotated[str, Meta(min_length=1, max_length=256)], ...],
        about("Tokens of which a client must give one. If empty, anybody can buy."),
    ] = ()
    min_fee_msat: Annotated[int, about("Least fee for a channel, at any feerate.", ge=1_000)] = 2_000_000
    fee_ppm: Annotated[
        int,
        about("Fee in millionths of the first payment (LSPS2) or of the capacity (LSPS1).", ge=0, le=500_000),
    ] = 10_000
    chain_fee_percent: Annotated[
        int,
        about(
            "Least fee for a channel, in percent of a funding's on-chain fee at the current feerate. 0: ignore the feerate.",
            ge=0,
            le=1_000,
        ),
    ] = 100
    min_payment_msat: Annotated[int, about("Smallest first payment of a JIT channel.", ge=1)] = 10_000_000
    max_payment_msat: Annotated[int, about("Largest first payment of a JIT channel.", ge=1)] = 1_000_000_000
    min_channel_sat: Annotated[
        int, about("Smallest channel. A JIT channel has this, or twice its first payment.", ge=20_000)
    ] = 100_000
    max_channel_sat: Annotated[int, about("Largest channel.", ge=20_000, le=MAX_SAT)] = 10_000_000
    lifetime_blocks: Annotated[
        int, about("Blocks for which a sold channel is promised to stay open.", ge=1, le=525_600)
    ] = 4_032
    max_to_self_delay: Annotated[
        int, about("Longest to_self_delay that a client may impose on our funds.", ge=144, le=2_016)
    ] = 2_016
    valid_s: Annotated[int, about("How long a quote and its order are valid.", ge=600, le=604_800)] = 3_600
    max_orders: Annotated[int, about("Maximum orders without a channel, over all clients.", ge=1)] = 10_000
    max_unpaid_channels: Annotated[
        int, about("Maximum JIT channels whose fee is unpaid. One that is never paid counts for a day.", ge=1)
    ] = 10
    grow_by_splice: Annotated[
        bool,
        about(
            "Fill an LSPS1 order by a splice into the client's channel, if it has one that can be spliced."
        ),
    ] = True
    hold_s: Annotated[
        float,
        about(
            "How long a forward waits for the offline peer of an unannounced channel. 0: off.", ge=0, le=600
        ),
    ] = 0.0

    def __post_init__(self) -> None:
        if self.min_channel_sat > self.max_channel_sat:
            raise ValueError(f"min_channel_sat: {self.min_channel_sat} is above max_channel_sat")
        if self.lsps2 and self.min_payment_msat > self.max_payment_msat:
            raise ValueError(f"min_payment_msat: {self.min_payment_msat} is above max_payment_msat")
        if self.lsps2 and self.max_payment_msat > (most_msat := self.max_channel_sat * 500):
            raise ValueError(
                f"max_payment_msat: {self.max_payment_msat} is above half of max_channel_sat; use at most {most_msat}"
            )

    @property
    def protocols(self) -> list[int]:
        return [number for number, is_on in ((1, self.lsps1), (2, self.lsps2)) if is_on]
