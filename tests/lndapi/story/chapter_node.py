"""The node as a whole: its identity, state, blocks and signatures."""

DIFFERENCES = {"debug info: config.*": "these are LND's own settings"}


async def tell(story):
    await story.step("info", "GetInfo")
    await story.step("version", "GetVersion")
    await story.step("state", "GetState", using="")
    await story.step("debug info", "GetDebugInfo")
    blocks = story.stream("RegisterBlockEpochNtfn")
    story.record("the tip", await blocks.take(1))
    await story.mine(3)
    story.record("new blocks", await blocks.take(3, wait_s=5))
