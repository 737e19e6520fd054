"""A backend with a wallet of its own between Alice and Bob, on either ledger: the setting of the on-chain tests."""

from backend_bench import Bench
from crash_story import onion
from road import Road

from node.channel import events as ev
from node.channel.commitments import published
from node.config.model import BitcoindConfig
from node.crypto.hashes import sha256
from node.payment import invoice as bolt11
from node.wire.bolt4 import HopPayload, PaymentData


class MinersWallet:
    """The chain as peers use it: their UTXOs are not the node's."""

    def __init__(self, ledger):
        self.chain = ledger

    def client(self, _):
        return self.chain.client_of(self.chain.miner)


class Rig(Road):
    """Alice and Bob are connected; a test opens the channels that it needs."""

    def __init__(self, bench):
        super().__init__(bench)
        self.ledger = bench.chain
        self.alice.chain = self.bob.chain = MinersWallet(self.ledger)

    @classmethod
    async def start(cls, ledger, directory, **changes):
        changes = {"bitcoind": BitcoindConfig(poll_interval_s=0.2)} | changes
        made = cls(await Bench(directory, ledger, **changes).start())
        await made.meet(made.alice, made.bob)
        return made

    async def peer(self, name):
        """One more, connected."""
        peer = self.bench.peer(name)
        peer.chain = self.alice.chain
        await self.meet(peer)
        return peer

    async def meet(self, *peers):
        for peer in peers:
            await self.bench.connect(peer, self.bench.frontend(f"f{len(self.bench.frontends)}"))
        await self.bench.settle()

    async def leave(self, peer):
        peer.place[0].lose()
        await self.bench.settle()

    async def seen(self):
        """Until the backend has processed the tip and broadcast what follows from it."""
        chain = self.bench.backend.chain
        await self.bench.until(lambda: chain.height == self.height)
        for _ in range(2):
            await self.bench.until(lambda: not chain._watcher._searches)
            await self.bench.settle()
            await self.bench.until(lambda: not chain.sweeper._is_running)
            await self.bench.settle()

    async def blocks(self, count=1, *, empty=False):
        """One by one. `empty`: nothing in the mempool confirms, as if others paid more."""
        for _ in range(count):
            self.ledger.mine_only() if empty else self.ledger.mine()
            await self.seen()

    async def restart(self, **options):
        await self.bench.drop()
        await self.bench.start(**options)
        await self.seen()

    async def lose_disk(self):
        """Only the seed and the newest static channel backup are left."""
        await self.bench.drop()
        for path in self.bench.directory.iterdir():
            if path.name not in ("seed", "channels.backup"):
                path.unlink()

    def commitment_of(self, peer):
        return published(peer.channel, peer.half.keys)

    def id_of(self, peer):
        return self.channel(peer).channel_id.hex()

    async def claims(self, what):
        closes = (await self.ask("closes"))["closes"]
        return [claim for close in closes for claim in close["claims"] if claim["what"] == what]

    async def pay_us(self, peer, text):
        invoice, us = bolt11.decode(text), self.bench.backend.node_id
        amount_msat, payment_hash = invoice.amount_msat, invoice.payment_hash
        expiry = self.height + invoice.min_final_cltv_expiry_delta + 3
        data = PaymentData(invoice.payment_secret, amount_msat)
        last = HopPayload(amt_to_forward=amount_msat, outgoing_cltv_value=expiry, payment_data=data)
        await self.add(peer, amount_msat, payment_hash, expiry, onion(us, payment_hash, (us, last)))

    async def owed_by_alice(self, count, amount_sat):
        """We forward for Alice, she disconnects, and Bob settles. Returns the height at which her HTLCs expire."""
        secrets = [sha256(b"forward %d" % n) for n in range(count)]
        for secret in secrets:
            await self.forward(secret, amount_sat * 1_000, ahead=20)
        await self.leave(self.alice)
        for htlc_id, secret in zip(list(self.bob.channel.received), secrets, strict=True):
            self.bob.do(self.bob.half, ev.Fulfill(htlc_id, secret))
        await self.bench.settle()
        return self.height + 100
