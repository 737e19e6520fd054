"""The channel acceptor: what it is asked, what a rejected peer reads, and the values that it sets."""

import asyncio

ADDRESS = "bcrt1qw508d6qejxtdg4y5r3zarvary0c5xw7kygt080"
LIMITS = {
    "csv_delay": 300,
    "reserve_sat": 9_000,
    "in_flight_max_msat": 200_000_000,
    "max_htlc_count": 17,
    "min_htlc_in": 4_000,
}


async def tell(story):
    acceptor = story.stream("ChannelAcceptor")
    await acceptor.take(1, wait_s=3)  # nothing comes: the stream has no greeting to wait for
    order = {
        "node_pubkey": story.me.key,
        "local_funding_amount": 400_000,
        "push_sat": 5_000,
        "sat_per_vbyte": 3,
    }

    async def decide(label, response, **change):
        opening = asyncio.create_task(story.bob.ask("OpenChannelSync", **order | change))
        (request,) = story.record(f"{label}: request", await acceptor.take(1))
        await acceptor.write(pending_chan_id=bytes(32), accept=True)  # for no request
        await acceptor.write(pending_chan_id=request["pending_chan_id"], **response)
        return await opening

    for label, response in {
        "rejected": {"error": "too small for us"},
        "no reason": {},
        "long reason": {"error": "x" * 500},
        "too long a reason": {"error": "x" * 501},
        "accepted with an error": {"accept": True, "error": "or not"},
        "too many HTLCs": {"accept": True, "max_htlc_count": 484},
        "reserve below dust": {"accept": True, "reserve_sat": 100},
        "bad address": {"accept": True, "upfront_shutdown": "nonsense"},
    }.items():
        refusal = await decide(label, response)
        story.record(label, refusal["error"]["message"].rpartition("err=")[2])

    response = {"accept": True, "upfront_shutdown": ADDRESS, "min_accept_depth": 1, **LIMITS}
    point = await story.funded(await decide("accepted", response, private=True), "accepted")
    await story.mine(1)
    channel = await story.active(story.me, point)
    story.record("accepted", {name: channel[name] for name in ("close_address", "private", "zero_conf")})
    story.record("as its opener sees it", (await story.active(story.bob, point))["local_constraints"])
