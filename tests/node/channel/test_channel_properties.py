"""Whatever two sides do and however often links and processes break, no msat and no HTLC is lost."""

import os

from channel_machine import Channels
from hypothesis import HealthCheck, settings

TestChannels = Channels.TestCase
TestChannels.settings = settings(
    # a soak run asks for more
    max_examples=int(os.environ.get("CHANNEL_EXAMPLES", "40")),
    stateful_step_count=60,
    deadline=None,
    suppress_health_check=list(HealthCheck),
)
