"""The node's settings in a run, and the application that intercepts its HTLCs."""

from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from lnsim.opponent.link import OpponentLink
from lnsim.opponent.plan import MAX_HTLCS, PENALTY_DELAY_BLOCKS, RunPlan
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.scenario.workloads import HUB
from lnsim.stages.world.runtime import WorldRuntime
from node.backend.backend import Backend
from node.config.admission import NEW_NODE_MIN_SAT, AdmissionConfig
from node.config.exposure import ExposureConfig
from node.config.features import FeaturesConfig
from node.config.lsp import LspConfig
from node.config.model import BackendConfig, BitcoindConfig, ChannelConfig, FeeConfig
from node.config.wallet import WalletConfig


def backend_config(
    plan: RunPlan, directory: Path, features: FeaturesConfig, links: Sequence[OpponentLink]
) -> BackendConfig:
    # the node prices a close with all of a peer's slots in use, so with many it would decline most forwards
    default_slots = ChannelConfig().max_accepted_htlcs
    most = max(Counter(forward.source for forward in plan.forwards).values(), default=0)
    has_default_slots = plan.is_new_node and most <= default_slots
    return BackendConfig(
        data_dir=str(directory / HUB),
        lease_s=2.0,
        bitcoind=BitcoindConfig(user=HUB, password=HUB, wallet=HUB),
        wallet=WalletConfig(kind=plan.wallet),
        channels=ChannelConfig(
            minimum_depth=1,
            to_self_delay=PENALTY_DELAY_BLOCKS,
            max_accepted_htlcs=default_slots if has_default_slots else MAX_HTLCS,
            zero_conf_peers=tuple(links[sender].node_id.hex() for sender in plan.zero_conf_senders),
        ),
        fees=FeeConfig(cltv_delta=plan.cltv_delta),
        features=features,
        lsp=LspConfig(lsps1=plan.is_lsp, lsps2=plan.is_lsp),
        admission=AdmissionConfig(min_channel_sat=NEW_NODE_MIN_SAT)
        if plan.is_new_node
        else AdmissionConfig(),
        exposure=ExposureConfig(enforce=plan.is_new_node or None),
    )


def start_interceptor(api: CallableNode, backend: Backend, runtime: WorldRuntime) -> None:
    """It resumes every forward, and ends with this backend."""

    async def intercept() -> None:
        async for line in await backend.commands.intercept():
            if held := line["forward"]:
                with suppress(CallFailed):  # the peer may have failed its channel meanwhile
                    await calls(api).answerforward(
                        channel_id=held["channel_id"], htlc_id=held["htlc_id"], action="resume"
                    )

    runtime.process.spawn(intercept(), "interceptor")
