"""`tor_relays.py PORT`: a private Tor network on loopback, with an onion service for that port, until it is killed."""

import json
import signal
import sys

from tor.testnet import TorNetwork

if __name__ == "__main__":
    with TorNetwork(namespace=False) as network:
        network.service.stop()
        network.client.stop()
        keys = network.directory / "onion"
        network.join(
            "peer",
            "SocksPort 0",
            f"HiddenServiceDir {keys}",
            f"HiddenServicePort 9735 127.0.0.1:{sys.argv[1]}",
        )
        facts = {"authority": network._authority_line, "onion": (keys / "hostname").read_text().strip()}
        print(json.dumps({"ready": "tor", **facts}), flush=True)
        signal.pause()
