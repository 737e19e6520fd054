"""Makes the hub of a `hub_town` large: more channels, half of them online, and more history of every kind."""

from contextlib import closing

from msgspec.structs import replace
from town import DATABASE, elapse

from lnsim.chain.keys import address_of
from lnsim.commands.bench.fixtures import channels, history
from lnsim.scenario.background_graph import preload_graph, shape_of
from lnsim.scenario.graph_generator import messages
from lnsim.scenario.model import GraphSpec
from node.backend.store import identity
from node.backend.store.sqlite_store import SqliteStore
from node.backend.store.tables import CHANNELS
from node.bitcoin.transaction import parse, txid_of
from node.channel.model import PeerConnectivity
from node.channel.opening import output_script
from node.crypto.derivation import node_secret

SPLICING = {"features": {"splicing": True}}
SETTINGS = {"hub": {"assume_channels_valid": True, "bitcoind": {"user": "rpc"}, **SPLICING}, "shop": SPLICING}
SQL_STEP = 20  # instructions of SQLite that count as one step of the function that runs the statement


async def grow(town, count):
    """By `count` open channels, closed channels, public channels, wallet transactions and forwards."""
    hub = town["hub"]
    seed = identity.load_seed(hub.directory, b"", first=False)
    us = channels.LocalNodeSecrets(node_secret(seed), identity.channel_seed(seed))
    model, now_s = next(iter(hub.backend.channels.by_id.values())).channel, hub.runtime.now()
    rows = await _fund(town, [channels._like(model, us, number) for number in range(count)])
    await hub.stop()
    with closing(SqliteStore(hub.directory / DATABASE)) as store:
        history.put_rows(store, CHANNELS.put, rows)
        history.add_peer_policies(store, [row.channel_id for row in rows])
        history.add_closed_channels(store, model, count)
        history.add_forwards(store, range(1, count + 1), count, int(now_s * 1e6))
        history.add_wallet_history(store, hub.directory, count)
        preload_graph(store, messages(shape_of(GraphSpec(channels=count), 1), 1, newest_s=int(now_s)))
    await hub.start()
    await elapse(15)
    registry, store = hub.backend.channels, hub.backend.store
    for record in (registry.by_id[row.channel_id] for row in rows[::2]):  # these peers have no session
        record.channel, record.offline_since_s = replace(record.channel, link=PeerConnectivity.ONLINE), None
        registry.summary.update(record, record.channel)
    store.reader.rows("SELECT 1")
    for connection in (store._db, store.reader._db):
        connection.set_progress_handler(lambda: 0, SQL_STEP)


async def _fund(town, templates):
    by_script, payer = {output_script(each.channel): each for each in templates}, town["payer"]
    sent = await payer.ask(
        "withdrawmany", outputs=dict.fromkeys(map(address_of, by_script), channels.OUTPUT_SAT)
    )
    raw = bytes.fromhex((await payer.ask("transactiondetails", txids=[sent["txid"]]))[0]["tx"])
    height = town.chain.height + 1
    town.mine(6)
    await elapse(2)
    outputs = enumerate(parse(raw).outputs)
    return [
        by_script[each.script].row(txid_of(raw), index, height)
        for index, each in outputs
        if each.script in by_script
    ]
