"""`lnnode doctor` checks of a balancer: its membership, and whether HAProxy lists all frontends."""

from collections.abc import Iterator
from pathlib import Path

from node.config.balancer import BalancerConfig
from node.config.loading import load
from node.doctor.finding import Finding, bad, good
from node.doctor.link import membership
from node.errors import Refused
from node.install.balancer import frontends_in
from node.install.haproxy import HaproxyController
from node.membership import joining

RESTART = "see `journalctl -u lnnode-balancer -u haproxy`, and restart them"


def examine(path: Path) -> Iterator[Finding]:
    config = load(BalancerConfig, path, {})
    yield membership(config.cluster.path)
    try:
        running = sorted(HaproxyController(config).servers())
        wanted = sorted(each.name for each in frontends_in(joining.sync(config.cluster.path)))
    except Refused as error:
        yield bad(f"HAProxy's servers cannot be compared with the membership: {error}", RESTART)
        return
    if running == wanted:
        yield good(f"HAProxy has the cluster's frontends: {', '.join(running) or 'none'}")
    else:
        yield bad(
            f"HAProxy has {', '.join(running) or 'no server'}, not {', '.join(wanted) or 'none'}", RESTART
        )
