"""Whatever copy of the database a node goes on with, no channel gets keys that another one had: its peer would hold the
secrets that revoke them, and take our own commitment as a penalty.
"""

import pytest
from backend_bench import Bench

from node.crypto.derivation import FIRST_DRAWN, channel_keys, keys_with, random_key_index


@pytest.mark.parametrize("how", ["an older copy", "no copy at all"])
async def test_channels_since_the_copy_and_those_after_it_share_no_key(chain, tmp_path, how):
    bench = await Bench(tmp_path / "node", chain).start()
    copy = tmp_path / "copy"
    await bench.backend.commands.backup(target=str(copy))
    peers = bench.peer("alice"), bench.peer("bob")
    await bench.connect(peers[0], bench.frontend())
    await bench.open_from(peers[0])
    before = bench.record(peers[0])
    await bench.backend.stop()
    await bench.drop()
    for path in bench.directory.glob("db.sqlite*"):
        path.unlink()
    if how == "an older copy":
        copy.rename(bench.directory / "db.sqlite")

    await bench.start(accept_older=True)
    await bench.connect(peers[1], bench.frontend())
    await bench.open_to(peers[1])
    after = bench.record(peers[1])

    secrets = [
        {getattr(record.keys, name) for name in record.keys.__struct_fields__ if name != "node_secret"}
        for record in (before, after)
    ]
    assert not secrets[0] & secrets[1]
    await bench.drop()


def test_a_drawn_index_is_none_of_those_that_were_counted_and_fits_both_databases():
    for entropy in (bytes(8), b"\xff" * 8):
        assert FIRST_DRAWN <= random_key_index(entropy) < 1 << 63
    assert random_key_index(b"\1" * 8) != random_key_index(b"\2" * 8)


def test_what_a_peers_commitments_pay_us_is_found_with_the_seed_and_its_id():
    """Of a channel that no copy knows; everything else is drawn anew each time."""
    one, two = (keys_with(b"s" * 32, FIRST_DRAWN + n, b"n" * 32, b"\2" * 33) for n in (1, 2))
    other = keys_with(b"s" * 32, FIRST_DRAWN + 1, b"n" * 32, b"\3" * 33)
    assert one.payment_base_secret == two.payment_base_secret != other.payment_base_secret
    assert one.revocation_base_secret != two.revocation_base_secret
    assert one.commitment_seed != two.commitment_seed


def test_a_channel_of_release_0_1_0_keeps_its_keys():
    """Known answers: of a seed and an index follows all that its commitments are signed with."""
    keys = keys_with(bytes(range(32)), 3, b"n" * 32, b"\2" * 33)
    assert keys == channel_keys(bytes(range(32)), 3, b"n" * 32)
    assert keys.funding_secret.hex() == "5e125b18d35583304443c9e506bac379a58c4bc712d2dc7b2c348bb22f121815"
    assert keys.commitment_seed.hex() == "a95eaeb369ceb4b149221d5578d44ac849110a369e4beed2de3806ba419c1c33"
