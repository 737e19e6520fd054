"""Bytes of strangers, led by what they reach: `tox -e fuzz`, or `python tests/fuzz/fuzz.py NAME SECONDS`.

Each target takes what the network, the chain or a frontend could say. What may be refused is refused by one of the
families of `node.errors`; anything else that is raised is a fault, and its bytes are left in the directory of the target.
"""

import subprocess
import sys
from pathlib import Path

import atheris

ROOT = Path(__file__).parents[2]
sys.path[:0] = [str(ROOT), str(ROOT / "tests" / "support")]
with atheris.instrument_imports(include=["node"]):
    import fuzz_bolt12
    import fuzz_interactive
    import fuzz_lsps
    import fuzz_paths
    import fuzz_strangers
    from fuzz_channels import closed_channels, lives, said
    from fuzz_links import links

    from node.bitcoin.block import parse_block, parse_transaction, serialize_transaction
    from node.bitcoin.transaction import TxIn, TxOut, parse, txid_of, weight
    from node.channel import events as ev
    from node.channel.onchain.claims import claims
    from node.channel.onchain.losses import lost_sat
    from node.channel.step import step
    from node.errors import MalformedMessage
    from node.wire import codec

MAX_LENGTH = 4_096


def transactions(data: bytes) -> None:
    """Our parser agrees with libwally on what both accept, and reads blocks without raising anything else."""
    found = []
    for read in (parse_transaction, parse, parse_block):
        try:
            found.append(read(data))
        except MalformedMessage:
            found.append(None)
    ours, validated, _ = found
    if validated is not None:
        assert ours is not None
        assert (txid_of(data), weight(data)) == (ours.txid, ours.weight)


def spends(data: bytes) -> None:
    """Whatever witness opens an output of a closed channel, and whatever else that transaction has."""
    draw = atheris.FuzzedDataProvider(data)
    channel, keys, policy = CLOSED[draw.ConsumeIntInRange(0, len(CLOSED) - 1)]
    name, count = channel.spent.txid, len(parse(channel.spent.tx).outputs)
    inputs = []
    for _ in range(draw.ConsumeIntInRange(1, 4)):
        place = draw.ConsumeIntInRange(0, count - 1)
        sizes = [0, 1, 32, 33, 64, 71, 140]
        witness = [
            draw.ConsumeBytes(draw.PickValueInList(sizes)) for _ in range(draw.ConsumeIntInRange(0, 5))
        ]
        inputs.append(TxIn(name, place, draw.ConsumeUInt(4), witness=tuple(witness)))
    outputs = [
        TxOut(draw.ConsumeUInt(4), draw.ConsumeBytes(draw.PickValueInList([0, 22, 34])))
        for _ in range(draw.ConsumeIntInRange(1, 4))
    ]
    tx = serialize_transaction(2, inputs, outputs, draw.ConsumeUInt(4))
    height = channel.height + draw.ConsumeIntInRange(0, 3)
    for each in inputs:
        event = ev.OutputSpent(each.vout, tx, height, is_second=draw.ConsumeBool())
        assert lost_sat(channel, event) >= 0
        channel, _ = step(channel, event, keys, policy)
    for blocks in (1, 7, 200):
        channel, _ = step(channel, ev.NewBlock(height + blocks), keys, policy)
    claims(channel, keys)


def closes(data: bytes) -> None:
    """Whatever spends the funding output of a channel, at any moment of its life."""
    draw = atheris.FuzzedDataProvider(data)
    channel, keys, policy = LIVES[draw.ConsumeIntInRange(0, len(LIVES) - 1)]
    if channel.funding is None:
        return
    spent = TxIn(channel.funding.txid, channel.funding.output_index, draw.ConsumeUInt(4), witness=(b"", b"s"))
    paid = [TxOut(draw.ConsumeUInt(4), draw.ConsumeBytes(34)) for _ in range(draw.ConsumeIntInRange(1, 4))]
    tx = serialize_transaction(2, [spent], paid, draw.ConsumeUInt(4))
    height = channel.height + draw.ConsumeIntInRange(0, 1)
    for event in (
        ev.FundingSpent(tx, height),
        ev.RevocationLogLoaded((), b""),
        ev.NewBlock(height + 7),
        ev.NewBlock(height + 300),
    ):
        channel, _ = step(channel, event, keys, policy)
    claims(channel, keys)


def messages(data: bytes) -> None:
    """Of a peer, to a channel at any moment of its life."""
    if not data:
        return
    channel, keys, policy = LIVES[data[0] % len(LIVES)]
    try:
        message = codec.decode(data[1:])
    except MalformedMessage:
        return
    if isinstance(message, codec.Message):
        step(channel, ev.MessageReceived(message), keys, policy)


STRANGERS = (
    fuzz_strangers.connections,
    fuzz_strangers.sessions,
    fuzz_strangers.gossip,
    fuzz_strangers.onions,
    fuzz_strangers.blinded,
    fuzz_strangers.invoices,
    *fuzz_paths.TARGETS,
    fuzz_bolt12.bolt12_strings,
    fuzz_bolt12.bolt12_streams,
    fuzz_lsps.lsps_requests,
    fuzz_interactive.interactive,
)
TARGETS = {each.__name__: each for each in (transactions, spends, closes, messages, links, *STRANGERS)}
CLOSED, LIVES = closed_channels(), lives()
SEEDS = {
    **fuzz_strangers.SEEDS,
    **fuzz_paths.SEEDS,
    **fuzz_bolt12.SEEDS,
    **fuzz_lsps.SEEDS,
    **fuzz_interactive.SEEDS,
    "messages": [bytes([place]) + raw for place, raw in enumerate(said())],
}


def main(names: list[str], seconds: int) -> int:
    """One process for each, since a fuzzer never returns."""
    failed = []
    for name in names:
        place = ROOT / ".tox" / "fuzz" / name
        place.mkdir(parents=True, exist_ok=True)
        if subprocess.run(
            [sys.executable, __file__, name, str(seconds), "alone"], cwd=place, check=False
        ).returncode:
            failed.append(name)
    print(
        "fuzz:",
        f"failed: {', '.join(failed)}" if failed else f"{len(names)} targets, {seconds} s each: clean",
    )
    return 1 if failed else 0


if __name__ == "__main__":
    if sys.argv[-1] == "alone":
        Path("corpus").mkdir(exist_ok=True)
        for number, seed in enumerate(SEEDS.get(sys.argv[1], ())):
            Path("corpus", f"seed{number}").write_bytes(seed)
        options = [
            f"-max_total_time={sys.argv[2]}",
            f"-max_len={MAX_LENGTH}",
            "-print_final_stats=1",
            "corpus",
        ]
        atheris.Setup([sys.argv[0], *options], TARGETS[sys.argv[1]])
        atheris.Fuzz()
    wanted = [name for name in sys.argv[1:] if name in TARGETS] or list(TARGETS)
    sys.exit(main(wanted, int(sys.argv[-1]) if sys.argv[-1].isdigit() else 60))
