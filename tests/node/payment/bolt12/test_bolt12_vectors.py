"""BOLT 12's own test vectors."""

import json
import re
from pathlib import Path

import pytest

from node.errors import MalformedMessage
from node.payment.bolt12 import offer, records, request, text
from node.wire.codec import encode_tlvs, split_tlvs


def cases(name):
    path = Path(__file__).parents[3] / "vectors" / f"bolt12_{name}.json"
    return json.loads(path.read_text(encoding="utf-8"))["cases"]


@pytest.mark.parametrize("case", cases("format"), ids=lambda case: case["comment"])
def test_strings(case):  # bolt12.text.case, bolt12.text.join, bolt12.text.write
    if case["valid"]:
        assert text.encode(*text.decode(case["string"])) == cases("format")[0]["string"]
    else:
        with pytest.raises(MalformedMessage):
            text.decode(case["string"])


# bolt12.offer_reader.types, bolt12.offer_reader.features, bolt12.offer_reader.description, bolt12.offer_reader.zero
# bolt12.offer_reader.currency, bolt12.offer_reader.issuer, bolt12.offer_reader.hops
@pytest.mark.parametrize("case", cases("offers"), ids=lambda case: case["description"])
def test_offers(case):
    if not case["valid"]:
        with pytest.raises(MalformedMessage):
            offer.read(text.decode(case["bolt12"])[1])
        return
    found = offer.read(text.decode(case["bolt12"])[1])
    expected = [(each["type"], bytes.fromhex(each["hex"])) for each in case["fields"]]
    assert split_tlvs(found.raw) == expected
    assert split_tlvs(encode_tlvs(found.fields)) == [each for each in expected if each[0] % 2 == 0]
    assert found.text == case["bolt12"]


@pytest.mark.parametrize("case", cases("signatures"), ids=lambda case: case["comment"][:30])
def test_merkle_roots(case):  # bolt12.signature.merkle
    leaves = re.findall(r"`LnLeaf`,(\w+)", " ".join(key for leaf in case["leaves"] for key in leaf))
    assert records.merkle_root(bytes.fromhex("".join(leaves))).hex() == case["merkle"]


def test_the_signed_invoice_request():  # bolt12.signature.tag
    case = cases("signatures")[-1]
    found = request.read(text.decode(case["bolt12"])[1])
    assert records.signature_hash("invoice_request", found.raw).hex() == case["H(signature_tag,merkle)"]
    assert found.fields.signature.hex() == case["signature"]
    unsigned = records.within(found.raw, records.REQUEST_TYPES)
    assert records.signed("invoice_request", unsigned, b"B" * 32) == found.raw
