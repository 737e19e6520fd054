"""Calls that open channels with another wallet's coins (PSBT funding)."""

from node.backend.api.calls.channel_calls import MAX_AT_ONCE, ChannelCalls
from node.backend.api.views import View
from node.backend.api.wanted import Wanted
from node.backend.chain.wallet.fundings import named
from node.backend.channels.channels import Record
from node.backend.channels.external_funding import ExternalFunding
from node.bitcoin.addresses import address_of
from node.bitcoin.block import parse_transaction
from node.bitcoin.psbt import signed_transaction, template
from node.bitcoin.transaction import parse, txid
from node.channel.model import OPENING, Phase
from node.errors import Invalid, Refused

TIMEOUT_S, MAX_TIMEOUT_S = 600, 86_400


class PsbtCalls(ChannelCalls):
    async def openpsbt(self, *, channels: list[Wanted], timeout_s: int = TIMEOUT_S) -> View:
        """Begin to open channels that an external wallet funds. `channels` is as for `openmany`.

        Returns the outputs to pay, also as a PSBT without inputs. Sign a transaction that pays them, **do not broadcast
        it**, and give it to `fundpsbt` within `timeout_s`. Peers have limits of their own: LND waits ten minutes, and
        this node one. A disconnect or a restart ends the open.
        """
        if not 0 < len(channels) <= MAX_AT_ONCE:
            raise Invalid(f"channels: {len(channels)} entries given; use 1 to {MAX_AT_ONCE}")
        if not 0 < timeout_s <= MAX_TIMEOUT_S:
            raise Invalid(f"timeout_s: {timeout_s} is out of range; use 1 to {MAX_TIMEOUT_S}")
        choices = [await self._choices(each) for each in channels]
        await self._check_anchor_reserve(len(channels))
        external = self._node.openings.external
        funding = external.begin(len(channels), timeout_s)
        opening = self._open_together(channels, choices, funding.batch)
        self._node.runtime.spawn(funding.run(opening), "psbt open")
        await funding.accepted()
        await external.remember(funding)
        return self._waiting(funding)

    async def fundpsbt(self, *, open_id: str, psbt: str) -> View:
        """Finish an `openpsbt` with the signed PSBT or raw transaction, in base64 or hex.

        Every input must be segwit, bitcoind must accept the transaction, and it must not conflict with another
        channel's funding; otherwise the open goes on waiting. The node broadcasts it once every peer has signed and that
        is stored. Repeating the call is safe. Never replace the transaction (RBF); speed it up by CPFP.
        """
        tx, external = signed_transaction(psbt), self._node.openings.external
        if open_id not in external and (opened := self._funded_by(txid(tx))):
            await self._node.journal.stored()
            return await self._published(opened)
        funding = external.named(open_id)
        if funding.awaits_wallet:
            await self._fund(funding, tx)
        else:
            funding.fund(tx)
        return await funding.outcome()

    async def _fund(self, funding: ExternalFunding, tx: bytes) -> None:
        """Nothing else takes a UTXO between the checks and the reservation of its inputs. Raises Refused."""
        fundings = self._node.chain.fundings
        async with fundings.exclusive():
            if funding.awaits_wallet:
                await self._check_unsent(funding, tx)
            funding.fund(tx)
            if any(record.channel.phase is Phase.FUNDING_SIGNED for record, _ in funding.wants):
                fundings.funded_externally(funding.tx)

    async def cancelpsbt(self, *, open_id: str) -> View:
        """Give up an `openpsbt`. A transaction that was signed for it must never be broadcast."""
        funding = self._node.openings.external.named(open_id)
        funding.batch.give_up("cancelled by the operator")
        try:
            opened = await funding.outcome()
        except Refused:
            return {}
        raise Refused(f"open_id: it is funded already, by {opened['funding_txid']}; `close` ends a channel")

    async def psbtopens(self) -> list[View]:
        """List the opens that wait for a signed PSBT."""
        return [self._waiting(each) for each in self._node.openings.external.waiting if each.awaits_wallet]

    def _waiting(self, funding: ExternalFunding) -> View:
        return {
            "open_id": funding.id,
            "outputs": [
                {
                    "node_id": record.node_id.hex(),
                    "address": address_of(effect.script, self._node.config.network),
                    "sat": effect.amount_sat,
                }
                for record, effect in funding.wants
            ],
            "psbt": template(funding.outputs),
            "expires_s": int(self._node.runtime.now() + funding.left_s),
        }

    def _funded_by(self, name: bytes) -> list[Record]:
        return [
            record
            for record in self._node.channels.by_id.values()
            if (ch := record.channel).is_opener
            and ch.phase not in OPENING
            and ch.funding is not None
            and ch.funding.txid == name
        ]

    async def _check_anchor_reserve(self, count: int) -> None:
        self._node.chain.outlook.check_channels()
        wanted_sat = self._node.chain.reserve.wanted_sat(count)
        if (wallet_sat := await self._node.wallet.wallet_balance()) < wanted_sat:
            raise Refused(
                f"the node's own wallet has {wallet_sat} sat, and needs an anchor reserve of {wanted_sat} sat to bump "
                "force closes; send funds to `lnnode address` first"
            )

    async def _check_unsent(self, funding: ExternalFunding, tx: bytes) -> None:
        """A transaction that cannot confirm would leave a channel that never opens. Raises Refused."""
        client, fundings = self._node.client, self._node.chain.fundings
        if await client.txout(txid(tx), funding.indexes(tx)[0]) is not None:
            return  # broadcast too early: only the peers' signatures can save the funds now
        self._node.openings.external.check_safe(funding, tx)
        for spend in parse(tx).inputs:
            if fundings.is_reserved(spend.outpoint):
                raise Refused(f"psbt: {named(spend.outpoint)} is needed by another transaction of this node")
        self._node.chain.conflicts.check_no_conflict(parse_transaction(tx))
        if why := await client.rejection(tx):
            raise Invalid(f"psbt: bitcoind rejects the transaction: {why}; correct it, and try again")
        await self._node.chain.conflicts.note_ancestors(parse_transaction(tx))
