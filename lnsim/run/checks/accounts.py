"""What payments, thefts and new channels explain, held against every node's channels, and wallets where coins moved."""

from collections.abc import Mapping

from msgspec import Struct
from msgspec.structs import replace

from lnsim.process.api_client import CallFailed, Node
from lnsim.run.checks.books import Books, disagreements, htlcs, open_channels, read, unexplained
from lnsim.run.checks.ledger import Ledger
from lnsim.scenario.stage import Chain


class Verdict(Struct, frozen=True):
    """Of the time between `open` and `close`."""

    msat_conserved: bool
    htlcs_lost: int
    channels_closed: int
    complaints: tuple[str, ...]


class Accounts:
    """Whatever moves msat meanwhile is told to `ledger`."""

    def __init__(self, ledger: Ledger, chain: Chain | None, before: Books) -> None:
        self.ledger = ledger
        self._chain = chain
        self._before = before

    @classmethod
    async def open(
        cls, nodes: Mapping[str, Node], node_ids: Mapping[str, str], chain: Chain | None = None
    ) -> "Accounts":
        """Waits until all is at rest. `chain`: where channels may be closed by force. Raises CallFailed."""
        ledger = Ledger(nodes, node_ids)
        if chain is not None:
            ledger.first_block = await chain.height()
        before = await read(nodes, chain, ledger)
        if before.complaints:
            raise CallFailed("; ".join(before.complaints))
        return cls(ledger, chain, before)

    async def close(self, *, had_guests: bool = False) -> Verdict:
        """Waits until all is at rest again. `had_guests`: others paid through these nodes, and nobody knows what."""
        ledger, complaints = self.ledger, []
        before = self._before
        if ledger.forced:
            after = await read(ledger.nodes, self._chain, ledger)
        else:  # no coin of a wallet belongs to the story: channels alone tell, and to the msat
            before = replace(before, wallets_msat={}, fees_sat=0)
            after = await read(ledger.nodes, None, ledger)
        try:
            await ledger.learn_unknown()
        except CallFailed as failure:
            complaints.append(str(failure))
        complaints += [*after.complaints, *disagreements(after.channels)]
        if not had_guests:
            complaints += unexplained(before, after, ledger)
        gone = {each for _, each in open_channels(before) - open_channels(after)} - ledger.closed
        complaints += [f"channel {channel_id[:8]} is no longer open" for channel_id in sorted(gone)]
        left = {c["channel_id"]: htlcs(c) for own in after.channels.values() for c in own}
        lost = {each: count for each, count in left.items() if count and each not in ledger.forced}
        complaints += [f"channel {channel_id[:8]}: {count} HTLCs left" for channel_id, count in lost.items()]
        conserved = not any("msat" in complaint for complaint in complaints)
        return Verdict(conserved, sum(lost.values()), len(gone), tuple(complaints))
