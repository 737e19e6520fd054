"""`lnnode sign` and `lnnode verify`, against a node in world mode."""

import pytest
from in_process_cli import lnnode
from wallets import setting
from world_line import Line

from lnsim.stages.world.loop import run
from node.errors import Refused
from node.operations.signing import sign, verify


def test_a_message_is_signed_by_an_address_or_by_the_node():
    async def story():
        line = Line()
        await line.start("alice", **setting("builtin"))
        await line.start("bob", **setting("bitcoind"))
        alice, bob = (
            lambda call, name=name, **given: getattr(line[name], call)(**given) for name in line.nodes
        )
        hers, his = [(await each("newaddress"))["address"] for each in (alice, bob)]
        text = "lno1" + "q" * 5_000

        signature = (await lnnode(alice, sign, text, address=hers)).strip()
        assert "is valid" in await lnnode(bob, verify, text, signature, address=hers)
        assert "is valid" in await lnnode(
            alice, verify, text, await lnnode(bob, sign, text, address=his), address=his
        )
        for node, command, arguments, address, says in (
            (bob, verify, ("another text", signature), hers, "not that address's"),
            (bob, verify, (text, "AAAA"), hers, "signature: is not"),
            (alice, sign, (text,), his, "not this wallet's"),
            (alice, sign, (text,), "tea", "not a valid address on regtest"),
            (bob, sign, (text,), hers, "not this wallet's"),
        ):
            with pytest.raises(Refused, match=says):
                await lnnode(node, command, *arguments, address=address)

        signature = (await lnnode(alice, sign, "hello")).strip()
        assert line.id("alice").hex() in await lnnode(bob, verify, "hello", signature)
        await line.stop()

    run(story())
