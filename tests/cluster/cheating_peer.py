"""A peer on a host of its own: it opens a channel, keeps its first commitment, pays, and prints that commitment."""

import asyncio
import json
import sys

from node.bitcoin.transaction import parse
from node.channel.commitments import published
from node.config.model import BackendConfig, BitcoindConfig, LogConfig, StandaloneConfig
from node.config.wallet import WalletConfig
from node.runtime.logs import configure
from node.runtime.runtime import SystemRuntime
from node.standalone import StandaloneNode


def say(step, **facts):
    print(json.dumps({"step": step, **facts}), flush=True)


async def main(directory, url, password, victim, channel_sat, bolt11):
    bitcoind = BitcoindConfig(url.removesuffix("/wallet/"), "lnnode", password, poll_interval_s=0.2)
    backend = BackendConfig(data_dir=directory, bitcoind=bitcoind, wallet=WalletConfig(kind="bitcoind"))
    node = StandaloneNode(StandaloneConfig("127.0.0.1:0", backend), SystemRuntime(lambda *why: sys.exit(why)))
    await node.start()
    api = node.commands
    await api.connect(node_id=victim)
    events = await api.events(kinds=["channel"])
    await api.open(node_id=victim.partition("@")[0], funding_sat=int(channel_sat))
    say("opened")
    (record,) = node.backend.channels.by_id.values()
    async for _ in events:
        if record.channel.is_usable:
            break
    revoked = published(record.channel, record.keys)
    assert (await api.pay(bolt11=bolt11))["status"] == "settled"
    say("paid", tx=revoked.hex(), sat=max(each.sat for each in parse(revoked).outputs))
    await asyncio.Event().wait()


if __name__ == "__main__":
    configure(LogConfig(level="warning", format="text"))
    asyncio.run(main(*sys.argv[1:]))
