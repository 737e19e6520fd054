"""The implementations that can take part in a story: their drivers, the options to draw, and what to find in their logs."""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from lnsim.peers.foreign.core_lightning import CoreLightningDriver
from lnsim.peers.foreign.driver import NodeDriver
from lnsim.peers.foreign.eclair import EclairDriver
from lnsim.peers.foreign.lnd import Lnd
from lnsim.peers.foreign.lnnode import LnnodeDriver
from lnsim.peers.foreign.native_ldk import LdkNodeDriver

OURS = "lnnode"


class Implementation(NamedTuple):
    driver: type[NodeDriver]
    # In every story. Fundings need three confirmations, so that no reorg of a story undoes one that is in use.
    settings: Sequence[str]
    options: Sequence[Sequence[str]]  # a story has at most one of each row
    error_pattern: str  # matches the log line of a warning or an error from the peer, or of an internal error
    log: str = ""  # its file in the data directory, if it does not log to stdout or stderr
    dual_funding: str = ""  # the option that turns it on
    replaces_splices: bool = True  # else it is not drawn to splice while a splice is pending
    keeps_early_policy: bool = True  # else fees that are set before its graph has the channel may be lost
    refused_options: Sequence[str] = ()  # of its peer, with which it takes no channel; they are not drawn


def _values(name: str, *values: object) -> list[str]:
    return [f"{name}={value}" for value in values]


IMPLEMENTATIONS: Mapping[str, Implementation] = {
    OURS: Implementation(
        LnnodeDriver,
        ("features.splicing=true", "channels.minimum_depth=3"),
        (
            _values("channels.max_accepted_htlcs", 5, 483),  # LND asks for at least 5
            _values("channels.max_htlc_value_in_flight_msat", 250_000_000),
            _values("channels.htlc_minimum_msat", 1_000),
            _values("channels.dust_limit_sat", 546, 1_000),
            _values("channels.reserve_ppm", 0, 50_000),
            _values("channels.to_self_delay", 720),
            ["features.dual_funding=true"],
        ),
        r'"event": ?"(peer_warning|peer_error|peer_fault|internal_error)"',
        dual_funding="features.dual_funding=true",
    ),
    "lnd": Implementation(
        Lnd,
        ("bitcoin.defaultchanconfs=3", "gossip.sub-batch-delay=200ms"),
        (
            _values("default-remote-max-htlcs", 5, 30),
            _values("channel-commit-interval", "5ms", "500ms"),
            _values("channel-commit-batch-size", 1, 100),
            _values("max-commit-fee-rate-anchors", 5, 100),
            _values("bitcoin.minhtlc", 1_000),
            _values("bitcoin.defaultremotedelay", 2_016),
            _values("coop-close-target-confs", 2, 144),
            ["protocol.option-scid-alias"],
            # with both, its features lack a dependency, and BOLT 1 has its peer hang up
            ["protocol.rbf-coop-close", "protocol.no-any-segwit"],
            ["protocol.no-timestamp-query-option"],
            ["protocol.no-onion-messages"],
        ),
        r"received warning message from peer|failing link(?!.*(peer|link) (exiting|shutting down))|\[CRT\]",
        keeps_early_policy=False,
    ),
    "cln": Implementation(
        CoreLightningDriver,
        (
            "funding-confirms=3",
            "cltv-final=18",
            "rescan=15",
            "disable-dns",
            "autoconnect-seeker-peers=0",
        ),
        (
            ["message-padding=true"],  # the default of 26.04
            _values("max-concurrent-htlcs", 5, 483),
            _values("commit-time", 0, 500),
            _values("commit-fee", 50, 200),
            _values("htlc-minimum-msat", 1_000),
            _values("max-dust-htlc-exposure-msat", 5_000_000),
            _values("watchtime-blocks", 144, 2_016),
            ["experimental-dual-fund"],
        ),
        r"Received (WIRE_)?(WARNING|ERROR|warning|error)|\*\*BROKEN\*\*",
        dual_funding="experimental-dual-fund",
        replaces_splices=False,  # 26.06 force-closes then: see docs/develop/interop.md
    ),
    "eclair": Implementation(
        EclairDriver,
        (
            "features.option_dual_fund=disabled",
            "features.option_simple_taproot=disabled",  # it needs option_simple_close
            "channel.max-restart-watch-delay=1 second",
            "router.channel-spent-splice-delay=72",  # its default; else it prunes a channel before its splice locks
            "router.channel-exclude-duration=1 second",
        ),
        (
            _values("channel.max-accepted-htlcs", 5, 483),
            _values("channel.htlc-minimum-msat", 1_000),
            _values("channel.dust-limit-satoshis", 1_000),
            _values("channel.to-remote-delay-blocks", 144, 2_016),
            _values("channel.reserve-to-funding-ratio", 0.05),
            ["channel.require-confirmed-inputs-for-dual-funding=true"],
            ["features.option_dual_fund=optional"],  # its default
            ["features.option_simple_close=disabled"],
            ["features.option_upfront_shutdown_script=optional"],
            ["features.option_provide_storage=optional"],
        ),
        r"peer sent (warning|error)",
        dual_funding="features.option_dual_fund=optional",
        log="eclair.log",
    ),
    "ldk-node": Implementation(
        LdkNodeDriver,
        (),
        (['store="files"'],),
        r"Got (warning|Err) message",
        log="ldk_node.log",
        refused_options=("channels.dust_limit_sat=1000", "channel.dust-limit-satoshis=1000"),
    ),
}
