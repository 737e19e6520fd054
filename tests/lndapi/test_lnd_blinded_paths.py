import json
from pathlib import Path

from msgspec.structs import replace

from lndapi.handlers import request_fields

VECTOR = json.loads((Path(__file__).parents[1] / "vectors" / "blip39_invoice.json").read_bytes())


def test_a_blinded_path_is_shown_as_decodepayreq_has_it():
    path, _ = request_fields.decoded(VECTOR["invoice"]).blinded_paths

    shown = request_fields.shown_path(replace(path, info=replace(path.info, features=b"\2\0")))

    assert (shown.base_fee_msat, shown.proportional_fee_rate, shown.total_cltv_delta) == (40, 20, 130)
    assert (shown.htlc_min_msat, shown.htlc_max_msat, list(shown.features)) == (2, 100, [9])
    first, *_ = hops = shown.blinded_path.blinded_hops
    assert shown.blinded_path.introduction_node == first.blinded_node
    assert shown.blinded_path.blinding_point.hex().startswith("03f3311e")
    assert [len(hop.encrypted_data) for hop in hops] == [5, 5, 14]
