"""A host's rules follow its members' rosters. They are loaded by the real nft, in a network namespace of the test's own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
import yaml
from missing import installed, missing

from node.errors import Refused
from node.install.firewall import HostFirewall
from node.install.host import run
from node.membership.files import keep_roster
from node.membership.join_protocol import AllowedPort, Roster


def test_the_rules_follow_and_a_failure_leaves_the_last_ones(tmp_path):
    installed("nft")
    if subprocess.run(["unshare", "-rn", "true"], capture_output=True, check=False).returncode:
        missing("a network namespace: `unshare -rn` fails on this machine")
    environment = {**os.environ, "PYTHONPATH": os.pathsep.join(sys.path)}
    argv = ["unshare", "-rn", sys.executable, __file__, tmp_path, Path("/proc/self/ns/net").readlink()]
    done = subprocess.run(argv, check=False, capture_output=True, text=True, env=environment)
    assert done.returncode == 0, done.stderr


def follow(directory: Path) -> None:
    member, rules = directory / "cluster", directory / "nftables.conf"
    member.mkdir()
    settings = {
        "listen": "0.0.0.0:9735",
        "proxy_listen": "10.0.0.11:9738",
        "cluster": {"directory": str(member)},
    }
    (directory / "frontend-f1.yaml").write_text(yaml.safe_dump(settings))
    firewall = HostFirewall(directory, rules)

    def told(*openings: AllowedPort) -> str:
        keep_roster(member, Roster("f1", "frontend", "", "regtest", "", (), openings=openings))
        firewall.update()
        return run("nft", "list", "ruleset")

    listed = told(AllowedPort(9735, None), AllowedPort(9738, ("10.0.0.5",)), AllowedPort(22, ()))
    assert "ip saddr 10.0.0.5 tcp dport 9738 accept" in listed
    assert "tcp dport { 9735, 9738 } drop" in listed, "and not SSH, which is no port of this member"
    listed, saved = told(AllowedPort(9738, ("10.0.0.6", "fd00::6"))), rules.read_text()
    assert ("10.0.0.5" in listed, "fd00::6" in listed) == (False, True)
    assert not firewall.update(verify=True)

    run("nft", "flush", "ruleset")
    assert firewall.update(verify=True)
    with pytest.raises(Refused, match="is not valid"):
        told(AllowedPort(9738, ("not an address",)))
    assert (run("nft", "list", "ruleset"), rules.read_text()) == (listed, saved)
    run("nft", "flush", "ruleset")
    run("nft", "-f", str(rules))  # as at boot
    assert run("nft", "list", "ruleset") == listed


if __name__ == "__main__":
    assert str(Path("/proc/self/ns/net").readlink()) != sys.argv[2], "never this machine's own firewall"
    follow(Path(sys.argv[1]))
