"""The `forwards` call with channels."""

import pytest
from backend_bench import Bench, ask

from node.backend.api.handlers import forwards
from node.errors import Invalid


@pytest.mark.parametrize("scanned", [1, 5, 100])
async def test_forwards_of_several_channels_come_in_order(chain, place, tmp_path, monkeypatch, scanned):
    monkeypatch.setattr(forwards, "SCANNED_AT_ONCE", scanned)
    monkeypatch.setattr(forwards, "ROWS_AT_ONCE", 2)
    bench = await Bench(tmp_path / "node", chain).start(place.open())
    for number in range(1, 25):
        bench.backend.books.forwarded(1 + number % 3, 7 + number % 2, number + 1, number, bench.runtime.now())

    async def amounts(**filters):
        return [each["out_msat"] for each in await ask(bench, "forwards", count=5, **filters)]

    assert await amounts(in_channels=["0x0x1", "0x0x3"]) == [24, 23, 21, 20, 18]
    assert await amounts(out_channels=["0x0x8"], after=0) == [1, 3, 5, 7, 9]
    assert await amounts(in_channels=["0x0x1"], out_channels=["0x0x7"], after=0) == [6, 12, 18, 24]
    assert await amounts(in_channels=["0x0x1", "0x0x2"], out_channels=["0x0x7", "0x0x9"]) == [
        24,
        22,
        18,
        16,
        12,
    ]
    assert await amounts(in_channels=["0x0x1"], out_channels=["0x0x9"]) == []
    with pytest.raises(Invalid, match="cannot be combined"):
        await amounts(in_channels=["0x0x1"], failed=True)
    await bench.drop()


@pytest.mark.parametrize("side", ["in_channels", "out_channels"])
async def test_a_short_channel_id_above_63_bits_has_no_forwards(chain, place, tmp_path, side):
    bench = await Bench(tmp_path / "node", chain).start(place.open())
    bench.backend.books.forwarded(5, 5, 1_001, 1_000, bench.runtime.now())
    first_alias_of_lnd, largest = "16000000x0x0", "16777215x16777215x65535"
    assert await ask(bench, "forwards", **{side: [first_alias_of_lnd, largest]}) == []
    assert len(await ask(bench, "forwards", **{side: [largest, "0x0x5"]})) == 1
    await bench.drop()
