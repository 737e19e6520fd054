"""What a node would do with each channel if it had only its stored rows and its seed. Others judge the answers."""

from collections.abc import Callable
from functools import partial

from msgspec import Struct

from lnsim.stages.world.checks.close_dry_run import WALLET, after_confirmation
from node.backend.backend import Backend
from node.backend.channels.channels import ChannelRecord
from node.backend.store.tables import LIVE_CHANNELS, ChannelRow
from node.bitcoin.transaction import Transaction, TxIn
from node.channel import events as ev
from node.channel.model import Channel, ChannelLifecycle, decode
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import ClaimableOutput, claims
from node.channel.step import step


class SignedClaim(Struct, frozen=True):
    from_height: int
    deadline_height: int | None
    sign: Callable[[], bytes]  # a transaction that spends this output alone


class StoredChannel:
    def __init__(self, backend: Backend, row: ChannelRow) -> None:
        channel = self.channel = decode(row.data)
        keys = backend.channels.keys(row.key_index, channel.remote_node_id)
        self._backend, self._record = backend, ChannelRecord(channel, keys, row.key_index)
        self.revoked_below = channel.remote_commit.number if channel.remote_commit else 0
        self.own_txid = channel.local_commit.txid if channel.local_commit else b""

    def claims(self, commitment: bytes, height: int) -> dict[int, SignedClaim]:
        """By output, once this commitment of the peer has confirmed."""
        ended = after_confirmation(self._backend, self._record, commitment, height)
        return {
            claim.output_index: SignedClaim(
                claim.from_height, claim.deadline_height, partial(self._sign, ended, claim)
            )
            for claim in claims(ended, self._record.keys)
        }

    def is_closed_by(self, start_height: int, height: int) -> bool:
        """Whether it has force-closed at this height, after a start at the other and without its peer."""
        channel = self.channel
        for event in (ev.NodeStarted(start_height), ev.PeerDisconnected(), ev.NewBlock(height)):
            channel = step(channel, event, self._record.keys, self._backend.channels.policy)[0]
        return channel.phase is ChannelLifecycle.FORCE_CLOSED

    def _sign(self, ended: Channel, claim: ClaimableOutput) -> bytes:
        spend = Transaction(
            claim.version, (TxIn(*claim.outpoint, claim.sequence),), (WALLET,), claim.locktime
        )
        return signed(ended, self._record.keys, claim, spend.serialize(), 0)


def stored_channels(backend: Backend) -> dict[tuple[bytes, bytes], StoredChannel]:
    """Those that are not closed, by the peer's id and the node's revocation basepoint, which no peer chooses."""
    found = (StoredChannel(backend, row) for row in LIVE_CHANNELS.read(backend.store))
    return {(each.channel.remote_node_id, each.channel.local.revocation_basepoint): each for each in found}
