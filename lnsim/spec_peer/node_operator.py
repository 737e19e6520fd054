"""The node's side of a run: its configuration, its operator's commands, and what its API says."""

import asyncio
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

from lnsim.conformance.commitment import HTLC_WEIGHT
from lnsim.conformance.violation import PEER
from lnsim.process.api_client import CallableNode, CallFailed, calls
from lnsim.scenario.workloads import HUB
from lnsim.spec_peer.commitments import NODE
from lnsim.spec_peer.contribution import MIN_CAPACITY_SHARE
from lnsim.spec_peer.opening import Opening
from lnsim.spec_peer.peer import SpecPeer
from lnsim.spec_peer.plan import PeerPlan
from lnsim.spec_peer.updates import EXPIRY_BLOCKS, MAX_BURST
from node.config.features import FeaturesConfig
from node.config.model import BackendConfig, BitcoindConfig, ChannelConfig
from node.config.wallet import WalletConfig
from node.crypto.hashes import sha256
from node.schema.channels import ChannelInfo
from node.schema.routes import RouteHop


def node_config(plan: PeerPlan, directory: Path) -> BackendConfig:
    limits = plan.node
    return BackendConfig(
        data_dir=str(directory),
        bitcoind=BitcoindConfig(user=HUB, password=HUB, wallet=HUB, poll_interval_s=30.0),
        wallet=WalletConfig(kind=plan.wallet),
        channels=ChannelConfig(
            minimum_depth=limits.minimum_depth,
            max_accepted_htlcs=limits.max_accepted_htlcs,
            max_htlc_value_in_flight_msat=limits.max_in_flight_msat,
            htlc_minimum_msat=limits.htlc_minimum_msat,
            to_self_delay=limits.to_self_delay,
            dust_limit_sat=limits.dust_limit_sat,
            reserve_ppm=limits.reserve_ppm,
            # BOLT 2 lets a node fail the channel over this limit, which its peer cannot know
            max_dust_exposure_msat=plan.capacity_sat * 1_000,
        ),
        features=FeaturesConfig(splicing=True, zero_fee_commitments=True),
    )


class NodeOperator:
    """The node may refuse any command: only the payments of the final check must succeed."""

    def __init__(
        self, api: CallableNode, opening: Opening, peer: SpecPeer, note: Callable[[str], None]
    ) -> None:
        self._node = calls(api)
        self._peer, self._note = peer, note
        self._wallet, self._random = opening.wallet, opening.choices.random
        self._first_capacity_sat = opening.plan.capacity_sat
        self._peer_id, self._channel_id = opening.link.node_id.hex(), peer.commitments.channel_id.hex()
        self._commands: set[asyncio.Task[None]] = set()
        self._unchecked: list[bytes] = []  # payment hashes

    @property
    def is_idle(self) -> bool:
        return not self._commands

    def start(self, command: Coroutine[Any, Any, None]) -> None:
        async def run() -> None:
            try:
                await command
            except CallFailed as error:
                self._note(f"refused: {error}")

        task = asyncio.create_task(run())
        self._commands.add(task)
        task.add_done_callback(self._commands.discard)

    async def _channel(self) -> ChannelInfo:
        channels = await self._node.channels()
        if not channels:
            raise CallFailed("the node has forgotten the channel")
        return channels[0]

    async def describe_channel(self) -> str:
        channel = await self._channel()
        return (
            f"it is {channel['state']} ({channel['status'] or 'no status'}), the node has "
            f"{channel['local_msat']:,} msat and the peer {channel['remote_msat']:,}"
        )

    # commands

    async def pay_some(self) -> None:
        rng, commitments = self._random, self._peer.commitments
        for _ in range(rng.randint(1, MAX_BURST)):
            spendable_msat = (await self._channel())["spendable_msat"]
            amounts_msat = (
                commitments.parties[PEER].htlc_minimum_msat,
                rng.choice(commitments.trim_thresholds_msat(NODE)) - rng.randint(0, 1),
                rng.randint(0, spendable_msat // 2),
                spendable_msat,
            )
            await self.pay(max(1, rng.choice(amounts_msat)))

    async def pay(self, amount_msat: int, blocks: int = EXPIRY_BLOCKS, *, is_held: bool = False) -> None:
        """Returns once the payment has begun, or was refused."""
        preimage, updates = self._random.randbytes(32), self._peer.updates
        payment_hash, channel = sha256(preimage), await self._channel()
        updates.preimages[payment_hash] = preimage
        if is_held:
            updates.held.add(payment_hash)
        short_id = channel["short_channel_id"] or channel["alias"] or ""
        hop = RouteHop(self._peer_id, short_id, amount_msat, self._wallet.height + blocks)
        try:
            await self._node.startpart(payment_hash=payment_hash.hex(), hops=[hop])
        except CallFailed as error:
            self._note(f"refused: {error}")
        else:
            self._unchecked.append(payment_hash)

    async def splice(self) -> None:
        channel, rng = await self._channel(), self._random
        if channel["splices"]:
            await self._node.bumpsplice(self._channel_id)
            return
        shrinkable_sat = channel["capacity_sat"] - int(self._first_capacity_sat * MIN_CAPACITY_SHARE)
        out_sat = min(channel["spendable_msat"] // 1_000, shrinkable_sat)
        in_sat = rng.randint(self._first_capacity_sat // 10, self._first_capacity_sat // 2)
        await self._node.splice(self._channel_id, rng.choice((in_sat, -out_sat, -out_sat // 2)))

    async def close(self) -> None:
        await self._node.close(self._channel_id)

    # for the checks

    def spare_msat(self, side: int) -> int:
        """What a side can send, if it keeps the reserve of the opening after a splice too."""
        commitments = self._peer.commitments
        first_reserve_msat = 1_000 * commitments.parties[1 - side].channel_reserve_satoshis
        return min(
            commitments.spare_msat(side),
            commitments.spare_msat(side, keeps_reserve=False) - first_reserve_msat,
        )

    def payable_msat(self, amount_msat: int) -> int:
        """Without a splice, an opener that cannot pay for another output must be paid in dust.

        That is bolt2.update_add_htlc.our_peers_fee. After a splice it may not even afford the commitment as it is.
        """
        commitments = self._peer.commitments
        output_fee_msat = HTLC_WEIGHT * commitments.latest.feerate_per_kw + 1_000
        if commitments.opener == PEER and 0 <= self.spare_msat(PEER) < output_fee_msat:
            return min(amount_msat, min(commitments.trim_thresholds_msat(NODE)) - 1)
        return amount_msat

    async def check_agreement(self) -> None:
        """Raises CallFailed unless the node reports the peer's balances, and each payment as the peer has ended it."""
        commitments, updates, channel = self._peer.commitments, self._peer.updates, await self._channel()
        view = commitments.latest
        reported = channel["local_msat"], channel["remote_msat"], channel["offered"] + channel["received"]
        balances_msat = (view.balance_msat(side, commitments.fundings[0]) for side in (NODE, PEER))
        if reported != (counted := (*balances_msat, len(view.htlcs))):
            raise CallFailed(
                f"the node has balances and an HTLC count of {reported}, and the peer of {counted}"
            )
        pending = {htlc.payment_hash for htlc in view.htlcs.values()}
        for payment_hash in self._unchecked:
            status = (await self._node.payment(payment_hash.hex()))["status"]
            due = (
                "running"
                if payment_hash in pending
                else "settled"
                if updates.has_fulfilled(payment_hash)
                else "failed"
            )
            if status != due:
                raise CallFailed(f"payment {payment_hash.hex()[:8]} is {status}, and should be {due}")
        self._unchecked = [payment_hash for payment_hash in self._unchecked if payment_hash in pending]
