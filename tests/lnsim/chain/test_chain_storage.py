"""The embedded chain in a directory: a process that is killed after any answer resumes with what it had answered."""

from contextlib import closing, contextmanager

import pytest

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.chain.rpc.protocol import call
from lnsim.chain.storage import BLOCKS, STATE, ChainStorage
from node.errors import Refused


@contextmanager
def running(path):
    with closing(EmbeddedBitcoind(lambda: 1_700_000_000.0, blocks=0)) as node:
        storage = ChainStorage(path, node)
        storage.open(103)

        def rpc(method, *params, wallet=""):
            answer = call(node.session(wallet), method, list(params))
            storage.save()
            return answer

        with closing(storage):
            yield rpc


def picture(rpc):
    balances = {name: rpc("getbalances", wallet=name)["mine"] for name in rpc("listwallets")}
    return rpc("getbestblockhash"), sorted(rpc("getrawmempool")), balances, rpc("estimatesmartfee", 6)


def test_blocks_mempool_wallets_and_a_reorg_survive(tmp_path):
    with running(tmp_path) as rpc:
        rpc("createwallet", "shop")
        addresses = [rpc("getnewaddress", wallet="shop") for _ in range(3)]
        rpc("sendmany", "", {addresses[0]: "1.5"})
        (lost,) = rpc("generatetoaddress", 1, rpc("getnewaddress"))
        rpc("invalidateblock", lost)
        rpc("generatetoaddress", 2, rpc("getnewaddress"))
        rpc("sendmany", "", {addresses[1]: "0.25"})
        rpc("sendmany", "", {rpc("getnewaddress"): "0.5"}, wallet="shop")
        before = picture(rpc)
    with running(tmp_path) as rpc:
        assert picture(rpc) == before
        assert rpc("getblockheader", lost)["confirmations"] == -1
        assert rpc("getnewaddress", wallet="shop") not in addresses
        rpc("generatetoaddress", 1, addresses[2])
        assert (rpc("getblockcount"), rpc("getrawmempool")) == (106, [])


def test_a_line_that_a_kill_has_cut_is_dropped(tmp_path):
    with running(tmp_path):
        pass
    with (tmp_path / BLOCKS).open("ab") as log:
        log.write(b'{"block":"AAAA')
    for height in (103, 104):
        with running(tmp_path) as rpc:
            assert rpc("getblockcount") == height
            rpc("generatetoaddress", 1, rpc("getnewaddress"))


@pytest.mark.parametrize("name", [BLOCKS, STATE])
def test_a_damaged_file_is_refused(tmp_path, name):
    with running(tmp_path):
        pass
    (tmp_path / name).write_bytes((tmp_path / name).read_bytes()[20:])
    with pytest.raises(Refused, match="the chain is damaged"), running(tmp_path):
        pass
