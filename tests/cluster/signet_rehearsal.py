"""A new node's first day on a private signet with Bitcoin Core, LND and Core Lightning.

`test_signet_rehearsal.py` runs it in a network namespace that has only loopback, so every port is free.
"""

import asyncio
import hashlib
import json
import os
import struct
import subprocess
import sys
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import aiohttp
import waiting
from dns_seed import DOMAIN, DnsSeed, label_of
from gossip_pen import Pen

from lnsim.peers.foreign.driver import parse_scid
from node.backend.store.identity import CHAIN_HASHES
from node.bitcoin.scripts import funding_script, p2wsh
from node.config.model import BackendConfig, BitcoindConfig, LogConfig, StandaloneConfig
from node.crypto.hashes import hash256
from node.gossip.graph import ChannelAdded, ChannelUpdated, NodeAnnounced
from node.runtime import logs
from node.runtime.runtime import SystemRuntime
from node.standalone import StandaloneNode

CHANNELS, NODES, CHANGED = 5_000, 500, 500
CHANNELS_PER_BLOCK = (
    1_250  # LND and Core Lightning cannot list a block that overflows one reply_channel_range
)
AWAY_S, CATCH_UP_S, PATIENCE_S = 900, 300, 1_200
CAPACITY_SAT = 500_000
POLL_S = 10
GUIDE = Path(__file__).parents[2] / "docs" / "operate" / "signet.md"
PRIVATE = (
    "signetchallenge=51\ndnsseed=0\nfixedseeds=0\nrpcuser=u\nrpcpassword=p\n[signet]\nconnect=0\nlisten=0\n"
)
SOURCE, LND, LND_REST, CLN = "127.0.0.1:9801", "127.0.0.1:9802", "127.0.0.1:9803", "127.0.0.1:9804"
PEN, SIGNET = Pen(), CHAIN_HASHES["signet"]


def say(text):
    print(f"{time.strftime('%H:%M:%S')} {text}", flush=True)


async def until(condition, what, within_s=PATIENCE_S):
    """A program that does not answer yet counts as not yet."""
    began_s = time.monotonic()

    async def answer():
        with suppress(aiohttp.ClientError, subprocess.CalledProcessError):
            return await condition()

    result = await waiting.until(answer, within_s, what, poll_s=POLL_S)
    say(f"{what}: after {time.monotonic() - began_s:.0f} s")
    return result


def ends(scid):
    return PEN.ordered(f"node {scid % NODES}", f"node {NODES + scid % 41}")


def update(scid, direction, timestamp, ppm):
    signer, most_msat = ends(scid)[direction], CAPACITY_SAT * 1_000
    raw = PEN.update(
        scid, signer, direction, timestamp=timestamp, chain=SIGNET, ppm=ppm, maximum_msat=most_msat
    )
    return ChannelUpdated(raw)


def block_paying(template, scripts):
    """A block whose coinbase funds channels, which saves mining 100 blocks for mature coins."""
    outputs = [(CAPACITY_SAT, script) for script in scripts]
    outputs.append((0, bytes.fromhex(template["default_witness_commitment"])))
    body = b"\1" + bytes(32) + b"\xff" * 4 + bytes((2, 0x50 + template["height"], 0)) + b"\xff" * 4
    body += b"\xfd" + struct.pack("<H", len(outputs))
    body += b"".join(struct.pack("<QB", sat, len(script)) + script for sat, script in outputs)
    version, previous = struct.pack("<I", 2), bytes.fromhex(template["previousblockhash"])[::-1]
    start = struct.pack("<I", template["version"]) + previous + hash256(version + body + bytes(4))
    start += struct.pack("<II", template["curtime"], int(template["bits"], 16))
    target = bytes.fromhex(template["target"])
    for nonce in range(1 << 32):
        header = start + nonce.to_bytes(4, "little")
        if hashlib.sha256(hashlib.sha256(header).digest()).digest()[::-1] <= target:
            break
    return header + b"\1" + version + b"\0\1" + body + b"\1\x20" + bytes(32) + bytes(4)


class Rehearsal:
    def __init__(self, directory, stack, http):
        self.directory, self.stack, self.http = directory, stack, http

    def start(self, name, *command):
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(command, stdout=log, stderr=log)
        self.stack.callback(process.wait)
        self.stack.callback(process.terminate)
        return process

    async def run(self, *command):
        options = {"check": True, "text": True, "stdout": subprocess.PIPE, "stdin": subprocess.DEVNULL}
        return (await asyncio.to_thread(subprocess.run, command, **options)).stdout

    async def lnnode(self, *arguments):
        return await self.run("lnnode", *arguments, "--config", self.directory / "node" / "backend.yaml")

    async def post(self, url, body, **options):
        async with self.http.post(url, json=body, raise_for_status=True, **options) as response:
            return await response.json()

    async def bitcoin(self, method, *params):
        call = {"method": method, "params": params}
        return (await self.post("http://127.0.0.1:38332", call, headers={"Authorization": "Basic dTpw"}))[
            "result"
        ]

    async def lnd(self, path):
        async with self.http.get(f"http://{LND_REST}/v1/{path}", raise_for_status=True) as response:
            return await response.json()

    async def cln(self, *arguments):
        place = f"--lightning-dir={self.directory / 'cln'}"
        return json.loads(await self.run("lightning-cli", "--network=signet", place, *arguments))

    async def start_chain(self):
        """Returns the short channel ids of the funding outputs."""
        (datadir := self.directory / "bitcoin").mkdir()
        guide_conf = GUIDE.read_text().partition("```ini\n")[2].partition("```")[0]
        (datadir / "bitcoin.conf").write_text(guide_conf + PRIVATE)
        self.start("bitcoind", "bitcoind", f"-datadir={datadir}", "-dbcache=50")
        await until(lambda: self.bitcoin("getblockchaininfo"), "bitcoind answers")
        await self.bitcoin("generatetodescriptor", 1, "raw(51)", 1 << 30)
        ids = []
        while len(ids) < CHANNELS:
            template = await self.bitcoin("getblocktemplate", {"rules": ["signet", "segwit"]})
            funded = [template["height"] << 40 | vout for vout in range(CHANNELS_PER_BLOCK)]
            scripts = [p2wsh(funding_script(PEN.node(f"{scid} 1"), PEN.node(f"{scid} 2"))) for scid in funded]
            assert await self.bitcoin("submitblock", block_paying(template, scripts).hex()) is None
            ids += funded
        await self.bitcoin("generatetodescriptor", 6, "raw(51)", 1 << 30)
        return ids

    async def start_source(self, ids):
        """A node of ours that stands for the rest of the network. No seed lists it, and it announces no address."""
        bitcoind = BitcoindConfig("http://127.0.0.1:38332", "u", "p")
        config = BackendConfig(
            str(self.directory / "source"), "signet", bitcoind=bitcoind, flush_interval_s=2
        )
        runtime = SystemRuntime(lambda name, error: say(f"the source's task {name} failed: {error!r}"))
        source = StandaloneNode(StandaloneConfig(listen=SOURCE, backend=config), runtime)
        await source.start()
        self.stack.push_async_callback(source.stop)
        self.change, hour_ago_s = source.backend.graph_service.change, int(time.time()) - 3_600
        for scid in ids:
            self.change(ChannelAdded(PEN.channel(scid, *ends(scid), chain=SIGNET), CAPACITY_SAT))
            for direction in (0, 1):
                self.change(update(scid, direction, hour_ago_s, ppm=100))
            await asyncio.sleep(0)
        for name in {name for scid in ids for name in ends(scid)}:
            self.change(NodeAnnounced(PEN.announce(name, timestamp=hour_ago_s)))
        return source.backend.node_id.hex()

    async def start_neighbours(self, source_id):
        """Returns Core Lightning's process, and what the DNS seed lists of LND and of it.

        LND is not told the challenge: it checks no block's signature, and would take bitcoind for another network's.
        """
        self.start(
            *(
                "lnd",
                "lnd",
                f"--lnddir={self.directory / 'lnd'}",
                f"--listen={LND}",
                f"--restlisten={LND_REST}",
            ),
            *("--no-rest-tls", "--no-macaroons", "--noseedbackup", "--nobootstrap", "--trickledelay=2000"),
            *(
                "--bitcoin.signet",
                "--bitcoin.node=bitcoind",
                "--bitcoind.rpcpolling",
            ),
            *("--bitcoind.rpchost=127.0.0.1:38332", "--bitcoind.rpcuser=u", "--bitcoind.rpcpass=p"),
        )
        cln = self.start(
            *(
                "cln",
                "lightningd",
                "--network=signet",
                f"--lightning-dir={self.directory / 'cln'}",
                "--rescan=-1",
            ),
            *(
                f"--bind-addr={CLN}",
                "--disable-dns",
                "--autoconnect-seeker-peers=0",
                "--bitcoin-rpcport=38332",
            ),
            *("--bitcoin-rpcuser=u", "--bitcoin-rpcpassword=p", "--developer", "--dev-fast-gossip"),
        )
        peer = {"addr": {"pubkey": source_id, "host": SOURCE}, "perm": True}
        await until(lambda: self.post(f"http://{LND_REST}/v1/peers", peer), "LND dials the source")
        await until(lambda: self.cln("connect", f"{source_id}@{SOURCE}"), "Core Lightning dials the source")
        lnd_id, cln_id = (await self.lnd("getinfo"))["identity_pubkey"], (await self.cln("getinfo"))["id"]
        return cln, {label_of(lnd_id): LND}, {label_of(cln_id): CLN}

    def start_node(self):
        home = self.directory / "node"
        (frontend,) = home.glob("frontend-*.yaml")
        return [
            self.start("backend", "lnnode", "backend", home / "backend.yaml"),
            self.start("frontend", "lnnode", "frontend", frontend),
        ]

    async def lnds_policies(self):
        return {
            (int(edge["channel_id"]), direction): (int(policy["fee_rate_milli_msat"]), policy["last_update"])
            for edge in (await self.lnd("graph"))["edges"]
            for direction, policy in enumerate((edge["node1_policy"], edge["node2_policy"]))
            if policy
        }

    async def ask(self, name, **arguments):
        socket = aiohttp.UnixConnector(str(self.directory / "node" / "api.sock"))
        async with (
            aiohttp.ClientSession(connector=socket, raise_for_status=True) as api,
            api.post(f"http://node/{name}", json=arguments) as response,
        ):
            return await response.json()

    async def our_policies(self):
        return {
            (parse_scid(channel["short_channel_id"]), direction): (policy["ppm"], policy["updated_s"])
            for channel in (await self.ask("graphdetails"))["channels"]
            for direction, policy in enumerate(channel["terms"])
            if policy
        }


async def rehearse(rehearsal):
    async def lnd_has(ppm, count):
        return sum(known == ppm for known, _ in (await rehearsal.lnds_policies()).values()) == count

    async def is_synced():
        info = await rehearsal.ask("getinfo")
        return info["graph"]["synced"] and info["graph"]["channels"] == CHANNELS and info["peers"]

    async def equals_lnd():
        return await is_synced() and await rehearsal.our_policies() == await rehearsal.lnds_policies()

    directory, ids = rehearsal.directory, await rehearsal.start_chain()
    cln, lnd_listed, cln_listed = await rehearsal.start_neighbours(await rehearsal.start_source(ids))
    seed = await rehearsal.stack.enter_async_context(DnsSeed(lnd_listed | cln_listed))
    places = ("--dir", directory / "node", "--bitcoin-dir", directory / "bitcoin")
    say(await rehearsal.run("lnnode", "init", "--network", "signet", "--alias", "mynode", *places))
    await until(lambda: lnd_has(100, 2 * CHANNELS), "LND has the graph")
    processes = rehearsal.start_node()
    await until(
        lambda: rehearsal.lnnode("config", "set", "bootstrap.dns_server", seed.address), "the node is up"
    )
    await rehearsal.lnnode("config", "set", "bootstrap.seeds", DOMAIN)
    await until(equals_lnd, "the first sync")
    say(await rehearsal.lnnode("info") + await rehearsal.lnnode("peers"))
    assert {label_of(peer["node_id"]) for peer in await rehearsal.ask("peers")} == seed.nodes.keys()

    for process in (*processes, cln):  # only LND, which lacks gossip_queries_ex, is there afterwards
        process.terminate()
        await asyncio.to_thread(process.wait)
    back_s, seed.nodes = time.monotonic() + AWAY_S, lnd_listed
    for scid in ids[:: CHANNELS // CHANGED]:
        rehearsal.change(update(scid, scid // 10 % 2, int(time.time()), ppm=900))
    await until(lambda: lnd_has(900, CHANGED), "LND has the new policies")
    await asyncio.sleep(back_s - time.monotonic())
    rehearsal.start_node()
    await until(equals_lnd, "the graph equals LND's again", CATCH_UP_S)
    assert all(name.endswith(DOMAIN) for name, _ in seed.asked)


async def main(directory):
    os.environ["PATH"] = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with logs.for_a_while(LogConfig(level="error")):
        async with (
            AsyncExitStack() as stack,
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(PATIENCE_S)) as http,
        ):
            await rehearse(Rehearsal(directory, stack, http))


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
