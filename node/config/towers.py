"""The backend's `towers` section, for the watchtowers that it uses."""

from typing import Annotated

from node.config.section import ConfigSection, about
from node.wire.wtwire import MIN_FEERATE_PER_KW


class TowersConfig(ConfigSection, frozen=True):
    """`lnnode tower add` names the towers."""

    feerate_per_kw: Annotated[
        int,
        about(
            "Feerate of the justice transactions that towers get. It is fixed when a state is revoked.",
            ge=MIN_FEERATE_PER_KW,
            le=1_000_000,
        ),
    ] = 10_000
    max_backlog: Annotated[
        int,
        about("Revoked states that wait for a tower. Beyond this, that tower misses the oldest.", ge=1),
    ] = 1_000_000
    socks: Annotated[
        str,
        about(
            "HOST:PORT of the SOCKS proxy for towers and DNS seeds, as backends see it. If empty, `tor.socks`."
        ),
    ] = ""
