"""The `wallet` section: which on-chain wallet the node uses."""

from typing import Annotated

from msgspec import Meta

from node.config.section import ConfigSection, about


class WalletConfig(ConfigSection, frozen=True):
    kind: Annotated[
        str,
        about(
            "The on-chain wallet: builtin (keys from the seed) or bitcoind. A node keeps the one that its database "
            "names. If empty, a new node gets the built-in wallet, unless `bitcoind.wallet` is set. A file without this "
            "section whose `bitcoind.wallet` is an empty string gets bitcoind's default wallet.",
            pattern="^(|builtin|bitcoind)$",
        ),
    ] = ""
    birthday_height: Annotated[
        int | None,
        about(
            "Block height from which the built-in wallet scans for coins when the database is new. If null: the "
            "tip for a seed that the backend creates, else the earliest height at which the seed can have coins."
        ),
    ] = None
    birthday_s: Annotated[
        Annotated[int, Meta(ge=0, le=0xFFFF_FFFF)] | None,
        about(
            "Unix time at which the seed was created, for when its block height is not known. Without "
            "`birthday_height`, the scan starts a day before it."
        ),
    ] = None
