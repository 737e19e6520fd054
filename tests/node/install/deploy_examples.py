"""The files under deploy/ that `lnnode render --example` generates. Run this file to write them."""

from pathlib import Path

from node.install.render.containers import compose, kubernetes
from node.install.render.haproxy import haproxy
from node.install.render.membership import EXAMPLE
from node.install.render.nftables import EXAMPLE_FIREWALL, nftables
from node.install.render.prometheus import prometheus
from node.install.render.systemd import EXAMPLE_PROGRAM, systemd

DEPLOY = Path(__file__).parents[3] / "deploy"


def examples() -> dict[Path, str]:
    folders = {
        "compose": compose(EXAMPLE).files,
        "firewall": nftables(EXAMPLE, EXAMPLE_FIREWALL).files,
        "haproxy": haproxy(EXAMPLE).files,
        "kubernetes": kubernetes(EXAMPLE).files,
        "prometheus": {"prometheus.yml": prometheus(EXAMPLE).files["prometheus.yml"]},
        "systemd": systemd(EXAMPLE, program=EXAMPLE_PROGRAM).files,
    }
    return {DEPLOY / folder / name: text for folder, files in folders.items() for name, text in files.items()}


if __name__ == "__main__":
    for path, text in examples().items():
        path.parent.mkdir(exist_ok=True)
        path.write_text(text)
