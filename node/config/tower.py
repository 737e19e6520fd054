"""The configuration of `lnnode tower run`."""

from pathlib import Path
from typing import Annotated

from node.config.cluster import ClusterConfig
from node.config.model import LogConfig
from node.config.section import ConfigSection, about
from node.wire.wtwire import DEFAULT_PORT


class TowerBitcoindConfig(ConfigSection, frozen=True):
    """It needs no wallet and no index, and may be pruned."""

    url: Annotated[str, about("URL of bitcoind's JSON-RPC interface.")] = "http://127.0.0.1:18443"
    user: Annotated[str, about("RPC user. If empty, `cookie_file` is used.")] = ""
    password: Annotated[str, about("RPC password.")] = ""
    cookie_file: Annotated[str, about("Path of bitcoind's .cookie file.")] = ""
    poll_interval_s: Annotated[float, about("Interval between polls for new blocks.", gt=0)] = 1.0


class PublicTowerConfig(ConfigSection, frozen=True):
    """For other people's nodes. They get a port, a key and limits of their own, and so cannot crowd ours out."""

    listen: Annotated[str, about("Address on which anybody may connect. If empty, off.")] = ""
    max_states: Annotated[
        int, about("States of all public sessions. Each session reserves its `max_updates`.", ge=1)
    ] = 10_000_000
    max_sessions: Annotated[int, about("Public sessions.", ge=1)] = 10_000
    max_states_per_address: Annotated[
        int,
        about("States that one IPv4 address or IPv6 /48 may reserve. Loopback, as for Tor, is exempt.", ge=1),
    ] = 1_000_000


class TowerConfig(ConfigSection, frozen=True):
    """`lnnode tower run`: a watchtower, which has no key that can spend."""

    tower_dir: Annotated[str, about("Directory of the tower's key and database.")] = "~/.lnnode/tower"
    network: Annotated[
        str,
        about(
            "Bitcoin network: mainnet, testnet (testnet3), testnet4, signet or regtest.",
            pattern="^(mainnet|testnet|testnet4|signet|regtest)$",
        ),
    ] = "regtest"
    listen: Annotated[str, about("Address on which your own nodes connect.")] = f"127.0.0.1:{DEFAULT_PORT}"
    max_states: Annotated[int, about("States of your own nodes, of about 380 bytes each.", ge=1)] = (
        100_000_000
    )
    public: PublicTowerConfig = PublicTowerConfig()
    bitcoind: TowerBitcoindConfig = TowerBitcoindConfig()
    admin: Annotated[
        str, about("Address of /healthz, /readyz and /metrics, which have no authentication. If empty, off.")
    ] = ""
    log: LogConfig = LogConfig()
    cluster: ClusterConfig = ClusterConfig()

    @property
    def directory(self) -> Path:
        return Path(self.tower_dir).expanduser()
