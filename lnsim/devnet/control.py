"""Carries out the commands of `lnsim net` and of the web page."""

import asyncio
import re
import shlex
from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from typing import Any, assert_never

from lnsim.chain.keys import script_of
from lnsim.chain.model import DEPTH, in_coins
from lnsim.devnet import commands as c
from lnsim.devnet.connections import connections, remote_ports, write_connections
from lnsim.devnet.forwarding import PortForwarder
from lnsim.devnet.jobs import Job, parse_duration, plan_job
from lnsim.devnet.logs import log_path, read_lines
from lnsim.devnet.network import OPEN, POLL_S, SETTLE_S, KeptNetwork
from lnsim.devnet.nodes import CHAIN, NetworkNode, check_name
from lnsim.devnet.real_nodes import RESUMABLE, reason_not_to_keep
from lnsim.devnet.status import EventLog, Json, NetworkObserver
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.process import ProcessFailed
from lnsim.process.waiting import all_of, wait_until
from lnsim.scenario.model import MAX_PEERS_WITH_CHANNELS, OURS, ChannelsSpec, PeersSpec
from node.errors import Invalid, Refused
from node.inputs.amounts import parse_msat, parse_sat
from node.inputs.text import quoted
from node.runtime import qr

PAYMENT_S = 30.0
GOSSIP_S = 15.0  # for a new channel to reach every graph
CLI_S = 60.0
MAX_OUTPUT_BYTES = 1 << 18
MAX_JOBS = 20  # that run, and that are remembered
LOG_LINES = 200
MIN_INTERVAL_S = 0.5  # of automatic mining
FRESHEN_S = 300.0
KW_PER_VBYTE = 250
# These go on during a restore, or beside one another.
UNLOCKED = c.Status | c.Logs | c.Pay | c.Invoice | c.Cli | c.Run | c.Cancel | c.Down | c.Connection


class Controller:
    """Commands that change the network's shape run one at a time."""

    def __init__(self, network: KeptNetwork, events: EventLog, hosts: list[str], *, is_watched: bool) -> None:
        """`is_watched`: follow payments, for the web page."""
        self.down_requested = asyncio.Event()
        self._network, self._events, self._hosts, self._is_watched = network, events, hosts, is_watched
        self._observer, self._forwarder = NetworkObserver(network, events), PortForwarder(hosts)
        self._lock = asyncio.Lock()
        self._jobs: dict[int, Job] = {}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._is_restoring = False

    async def start(self) -> None:
        await self._publish()
        self._restart_miner()

    async def stop(self) -> None:
        await self._cancel_jobs()
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)
        await self._forwarder.close()

    async def answer(self, command: c.Command) -> Json:
        """Has `result` or `error`."""
        try:
            if isinstance(command, UNLOCKED):
                if self._is_restoring and not isinstance(command, c.Status | c.Logs | c.Down):
                    raise Refused("a snapshot is being restored; try again in a moment")  # noqa: TRY301 - as all others
                return {"result": await self._execute(command)}
            async with self._lock:
                return {"result": await self._execute(command)}
        except (Refused, CallFailed, ProcessFailed, OSError) as error:
            return {"error": str(error) or type(error).__name__}

    async def _execute(self, command: c.Command) -> Json:
        network = self._network
        match command:
            case c.Status(after):
                return await self._status(after)
            case c.Mine(blocks):
                height = await network.mine(blocks)
                return {"text": f"mined to block {height}", "height": height}
            case c.Automine(every):
                return self._automine(every)
            case c.Fund():
                return await self._fund(command)
            case c.Feerate():
                return await self._feerate(command)
            case c.Add():
                return await self._add(command)
            case c.Open():
                return await self._open(command)
            case c.Close():
                return await self._close(command)
            case c.Invoice(name, amount, description):
                bolt11 = await _invoice(network.node(name), amount, description)
                return {"text": bolt11, "bolt11": bolt11}
            case c.Pay():
                return await self._pay(command)
            case c.Stop() | c.Start():
                return await self._switch(command)
            case c.Logs(name):
                return {"text": "\n".join(read_lines(log_path(network.directory, name))[0][-LOG_LINES:])}
            case c.Connection(name):
                return await self._connection(name)
            case c.Cli():
                return await self._cli(command)
            case c.Save() | c.Restore() | c.Delete():
                return await self._snapshot(command)
            case c.Run():
                return await self._run(command)
            case c.Cancel(number):
                if number not in self._jobs or self._jobs[number].task.done():
                    raise Refused(f"job {number} is not running; `lnsim net status` lists the jobs")
                await self._cancel_jobs([self._jobs[number]])
                return {"text": f"job {number} is cancelled"}
            case c.Down():
                self.down_requested.set()
                return {"text": "the network is stopped"}
            case _:
                assert_never(command)

    async def _status(self, after: int) -> Json:
        directory = self._network.directory
        return await self._observer.read() | {
            "directory": str(directory.path),
            "snapshots": directory.snapshot_names(),
            "jobs": [job.summary() for job in self._jobs.values()],
            "events": self._events.after(after),
        }

    async def _publish(self) -> None:
        """After the set of nodes has changed."""
        network = self._network
        write_connections(network, next(iter(self._hosts), None))
        network.save()
        await self._forwarder.forward(remote_ports(network) if self._hosts else ())
        followed = {name for name, node in network.nodes.items() if self._is_watched and node.api}
        for name in self._tasks.keys() - followed - {CHAIN}:
            self._tasks.pop(name).cancel()
        for name in followed - self._tasks.keys():
            self._tasks[name] = asyncio.create_task(self._observer.follow_payments(name))

    # The chain

    def _automine(self, every: str) -> Json:
        manifest = self._network.manifest
        manifest.mine_every_s = None if every == "off" else parse_duration(every, "interval", MIN_INTERVAL_S)
        self._network.save()
        self._restart_miner()
        return {
            "text": f"a block every {manifest.mine_every_s:g} s"
            if manifest.mine_every_s
            else "no automatic blocks"
        }

    def _restart_miner(self) -> None:
        if CHAIN in self._tasks:
            self._tasks[CHAIN].cancel()
        self._tasks[CHAIN] = asyncio.create_task(self._mine_on())

    async def _mine_on(self) -> None:
        network, every_s = self._network, self._network.manifest.mine_every_s
        while True:
            await asyncio.sleep(every_s or FRESHEN_S)
            if not self._is_restoring and not any(job.stalls_blocks for job in self._jobs.values()):
                with suppress(CallFailed):  # the chain is stopped
                    await (network.chain_control().mine(1) if every_s else network.freshen_tip())

    async def _fund(self, command: c.Fund) -> Json:
        network, address, amount_sat = self._network, command.target, parse_sat(command.amount, "amount")
        if address in network.nodes:
            address = await network.new_address(network.node(address))
        elif script_of(address) is None:
            raise Invalid(
                f"{quoted(address)} is neither a regtest address nor one of {', '.join(network.nodes)}"
            )
        txid = await network.miner.call("sendmany", "", {address: in_coins(amount_sat)})
        if command.mine:
            await network.mine(1)
        network.say("info", f"sent {amount_sat:,} sat to {command.target}")
        return {"text": f"sent {amount_sat:,} sat to {address} in {txid}", "txid": txid, "address": address}

    async def _feerate(self, command: c.Feerate) -> Json:
        chain = self._network.chain_control()
        if self._network.plan.topology.chain.bitcoind:
            raise Refused("a real bitcoind estimates fees by itself; use the embedded chain")
        await chain.fill_blocks(round(command.min_sat_per_vbyte * KW_PER_VBYTE))
        await chain.set_feerate(round(command.sat_per_vbyte * KW_PER_VBYTE))
        await self._network.keep_fees()
        return {
            "text": f"estimates are {command.sat_per_vbyte:g} sat/vB, and blocks take {command.min_sat_per_vbyte:g} "
            "sat/vB or more; nodes read that at the next block"
        }

    async def _confirm(self, broadcast: Callable[[], Awaitable[Any]], *, mine: bool) -> Any:
        """Make the call, and mine once its transaction has reached the mempool."""
        rpc = self._network.rpc
        before, height = set(await rpc.call("getrawmempool")), await rpc.call("getblockcount")
        answer = await broadcast()

        async def has_arrived() -> bool:
            return (
                bool(set(await rpc.call("getrawmempool")) - before)
                or await rpc.call("getblockcount") > height
            )

        if mine:
            await wait_until(
                has_arrived, SETTLE_S, "it has begun, but no transaction is in the mempool", POLL_S
            )
            await self._network.mine(
                DEPTH + 2 * any(n.implementation == "eclair" for n in self._network.nodes.values())
            )
        return answer

    # Nodes and channels

    async def _add(self, command: c.Add) -> Json:
        network = self._network
        taken = {*network.nodes, *network.factories, *network.plan.topology.peers}
        check_name(command.name, taken)
        if not re.fullmatch(r"[A-Za-z]\w{0,15}", command.name, re.ASCII):
            raise Invalid(f"name: {quoted(command.name)} is invalid; use up to 16 letters, digits and _")
        if len(network.nodes) > MAX_PEERS_WITH_CHANNELS:
            raise Refused(f"a network has at most {MAX_PEERS_WITH_CHANNELS} peers")
        if command.lnd_api and command.implementation != OURS:
            raise Refused("--lnd-api: is for nodes of ours; leave it out")
        await network.freshen_tip(for_new_node=True)
        spec = PeersSpec(count=1, implementation=command.implementation, channels=ChannelsSpec(each=0))
        node = await network.add_node(command.name, spec, has_lnd_api=command.lnd_api)
        await self._publish()
        network.say("info", f"{node.name} is added")
        return {"text": f"{node.name} is {node.node_id}@{node.address}", "node_id": node.node_id}

    async def _open(self, command: c.Open) -> Json:
        network = self._network
        node, peer = network.node(command.node), network.node(command.peer)
        if node is peer:
            raise Invalid(f"peer: {peer.name} cannot open a channel with itself; name another node")
        funding_sat, push_msat = parse_sat(command.amount, "amount"), parse_msat(command.push, "push")
        await network.freshen_tip()
        await calls(node).connect(node_id=peer.node_id, address=peer.address)
        order: Json = {"funding_sat": funding_sat, "push_msat": push_msat, "announce": not command.private}
        opened = await self._confirm(
            lambda: calls(node).open(node_id=peer.node_id, **order), mine=command.mine
        )
        channel_id, state = opened["channel_id"], "waits for blocks"

        async def is_usable() -> bool:
            ends = [
                end
                for channels in await all_of(network.channels(node), network.channels(peer))
                for end in channels or ()
            ]
            return len([end for end in ends if end["channel_id"] == channel_id and end["usable"]]) == 2

        if command.mine:
            with suppress(CallFailed):
                await wait_until(is_usable, SETTLE_S, "usable", POLL_S)
                state = "is usable"
                await wait_until(
                    lambda: self._is_known(node, peer, command.private), GOSSIP_S, "gossip", POLL_S
                )
        network.say("info", f"{node.name} opened a channel of {funding_sat:,} sat with {peer.name}")
        return {"text": f"channel {channel_id} {state}", "channel_id": channel_id}

    async def _is_known(self, node: NetworkNode, peer: NetworkNode, is_private: bool) -> bool:
        """Whether both ends and the hub can route over a channel between the two."""
        hub = self._network.hub
        for asked in () if is_private else {node, peer} | ({hub} & {*self._network.running_nodes()}):
            edges = (await calls(asked).graph())["channels"]
            ends = {node.node_id, peer.node_id}
            if not any({edge["node_1"], edge["node_2"]} == ends and all(edge["updates"]) for edge in edges):
                return False
        return True

    async def _close(self, command: c.Close) -> Json:
        network, node = self._network, self._network.node(command.node)
        peer = network.nodes.get(command.channel)
        channel_ids = [
            end["channel_id"]
            for end in await calls(node).channels()
            if (
                end["node_id"] == peer.node_id and end["phase"] == OPEN
                if peer
                else end["channel_id"].startswith(command.channel)
            )
        ]
        if not channel_ids or not command.channel:
            raise Refused(
                f"{node.name} has no open channel {quoted(command.channel)}; `lnsim net status` lists them"
            )
        if len(channel_ids) > 1:
            raise Refused(
                f"{node.name} has several such channels; name one: {', '.join(i[:8] for i in channel_ids)}"
            )
        close = calls(node).forceclose if command.force else calls(node).close
        await self._confirm(lambda: close(channel_id=channel_ids[0]), mine=command.mine)
        how = "force-closed" if command.force else "closed"
        network.say("info", f"{node.name} {how} channel {channel_ids[0][:8]}")
        return {"text": f"channel {channel_ids[0]} is {how}", "channel_id": channel_ids[0]}

    async def _pay(self, command: c.Pay) -> Json:
        network, bolt11, order = self._network, command.target, Json()
        node = network.node(command.node)
        if bolt11 in network.nodes:
            if not command.amount:
                raise Invalid("amount: is missing; write for example 50k")
            bolt11 = await _invoice(network.node(command.target), command.amount, "lnsim net pay")
        elif not bolt11.lower().startswith("lnbcrt"):
            raise Invalid(
                f"{quoted(bolt11)} is neither a regtest invoice nor one of {', '.join(network.nodes)}"
            )
        elif command.amount and node.driver is not None:
            raise Invalid(
                f"amount: {node.name} pays an invoice's own; leave it out, or use `lnsim net shell`"
            )
        elif command.amount:
            order["amount_msat"] = parse_msat(command.amount, "amount")
        paid = await calls(node).pay(bolt11=bolt11, timeout_s=PAYMENT_S, **order)
        if paid["status"] != "settled":
            raise Refused(f"the payment is {paid['status']}: {paid.get('reason')}")
        payee = command.target if command.target in network.nodes else "an invoice"
        network.say("info", f"{node.name} paid {payee}, with a fee of {paid['fee_msat']:,} msat")
        return {"text": f"settled, with a fee of {paid['fee_msat']:,} msat", **paid}

    # Processes

    async def _switch(self, command: c.Stop | c.Start) -> Json:
        network, name = self._network, command.name
        processes = network.processes_of(name)
        if name in network.nodes and network.nodes[name].implementation not in (OURS, *RESUMABLE):
            raise Refused(
                f"{name}: {network.nodes[name].implementation} cannot be started again; leave it running"
            )
        if isinstance(command, c.Stop):
            if not any(map(network.is_up, processes)):
                raise Refused(f"{name} is not running")
            await network.stop_processes(processes, kill=command.kill)
            network.say("info", text := f"{name} is {'killed' if command.kill else 'stopped'}")
            return {"text": text}
        if all(map(network.is_up, processes)):
            raise Refused(f"{name} is running already")
        if name != CHAIN and name not in network.frontends and not network.is_up(CHAIN):
            raise Refused(f"{name} needs the chain; `lnsim net start {CHAIN}` starts it")
        if network.is_up(CHAIN):
            await network.freshen_tip()
        await all_of(*map(network.start_process, processes))
        await network.reconnect()
        await self._publish()
        return {"text": f"{name} is running"}

    async def _connection(self, name: str) -> Json:
        entries = connections(self._network, *self._hosts[:1])
        if name not in entries:
            raise Refused(f"there is no node {quoted(name)}; there are: {', '.join(entries)}")
        uri = entries[name].get("lndconnect_rest") or entries[name].get("uri")
        return {
            "fields": entries[name],
            "qr": uri and await asyncio.to_thread(qr.data_uri, uri, keep_case=True),
        }

    async def _cli(self, command: c.Cli) -> Json:
        name = CHAIN if command.name == CHAIN else self._network.node(command.name).name
        programs = {path.name: path for path in (self._network.directory.path / "bin" / name).iterdir()}
        words: list[str] = []
        with suppress(ValueError):
            words = shlex.split(command.line)
        if not words or words[0] not in programs:
            raise Invalid(f"begin the line with one of {', '.join(sorted(programs))}, and close every quote")
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            programs[words[0]],
            *words[1:],
            stdin=asyncio.subprocess.DEVNULL,
            stdout=pipe,
            stderr=asyncio.subprocess.STDOUT,
        )
        assert process.stdout is not None
        output = bytearray()
        try:
            async with asyncio.timeout(CLI_S):
                while len(output) < MAX_OUTPUT_BYTES and (
                    chunk := await process.stdout.read(MAX_OUTPUT_BYTES)
                ):
                    output += chunk
        except TimeoutError:
            output += f"\nended after {CLI_S:g} s".encode()
        finally:
            with suppress(ProcessLookupError):
                if not process.stdout.at_eof():  # `kill` would reap one that has ended, behind asyncio's back
                    process.kill()
            await process.communicate()
        return {"text": output.decode(errors="replace")}

    # Snapshots and jobs

    async def _snapshot(self, command: c.Save | c.Restore | c.Delete) -> Json:
        network, directory, name = self._network, self._network.directory, command.name
        if isinstance(command, c.Save):
            if reason := reason_not_to_keep(network.plan.topology):
                raise Refused(reason)
            directory.check_new_snapshot(name, replace=command.replace)
            network.save()
            await network.while_frozen(lambda: directory.save_snapshot(name))
        elif isinstance(command, c.Delete):
            directory.delete_snapshot(name)
        else:
            snapshot, self._is_restoring = directory.snapshot(name), True
            try:
                await self._cancel_jobs()
                await network.restore(snapshot)
            finally:
                self._is_restoring = False
                self._observer.forget()
            await self._publish()
        network.say("info", text := f"snapshot {name} is {type(command).__name__.lower()}d")
        return {"text": text}

    async def _run(self, command: c.Run) -> Json:
        ended = [number for number, job in self._jobs.items() if job.task.done()]
        if len(self._jobs) - len(ended) >= MAX_JOBS:
            raise Refused(f"{MAX_JOBS} jobs are running; cancel one first")
        scenario, number = plan_job(self._network, command), max(self._jobs, default=0) + 1
        job = self._jobs[number] = Job(self._network, number, command.line or command.file, scenario)
        for old in ended[:-MAX_JOBS]:
            del self._jobs[old]
        if not command.wait:
            return job.summary() | {"text": f"job {number} has started; `lnsim net cancel {number}` ends it"}
        await asyncio.wait([job.task])
        if job.error:
            raise Refused(f"job {number} failed: {job.error}")
        counts = "".join(f"\n{name}: {count:,}" for name, count in job.summary()["counts"].items())
        return job.summary() | {"text": f"job {number} is {job.state}{counts}"}

    async def _cancel_jobs(self, jobs: Collection[Job] | None = None) -> None:
        tasks = [job.task for job in (self._jobs.values() if jobs is None else jobs)]
        await asyncio.sleep(0)  # a job that has not begun could not record its end
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def _invoice(node: NetworkNode, amount: str, description: str) -> str:
    invoice = await calls(node).invoice(amount_msat=parse_msat(amount, "amount"), description=description)
    return invoice["bolt11"]
