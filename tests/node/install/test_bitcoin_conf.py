"""`lnnode init` finds bitcoind's RPC port and credentials where Bitcoin Core would."""

import os

import pytest

from node.install.bitcoin_conf import command_line, endpoints, running


def found(directory, conf: str, *cookies: str, argv: str = "") -> list[tuple[str, str, str]]:
    (directory / "bitcoin.conf").write_text(conf)
    for cookie in cookies:
        (directory / cookie).parent.mkdir(parents=True, exist_ok=True)
        (directory / cookie).touch()
    place = {"datadir": str(directory), **command_line(argv.split())}
    return [
        (
            each.network,
            each.url.removeprefix("http://"),
            each.password or os.path.relpath(each.cookie_file, directory),
        )
        for each in endpoints([place, place])
    ]


@pytest.mark.parametrize(
    ("conf", "cookies", "argv", "wanted"),
    [
        ("", [], "", []),
        ("", [".cookie"], "", [("mainnet", "127.0.0.1:8332", ".cookie")]),
        ("", ["testnet4/.cookie"], "", [("testnet4", "127.0.0.1:48332", "testnet4/.cookie")]),
        ("signet=1\nrpcport=1\n", ["signet/.cookie"], "", [("signet", "127.0.0.1:38332", "signet/.cookie")]),
        ("rpcport=1\nrpcport=2\n", [".cookie"], "", [("mainnet", "127.0.0.1:1", ".cookie")]),
        (
            "\ufeffchain=test\r\nrpcpassword = p # old\r\n[test]\r\nrpcport=7\r\n",
            [],
            "",
            [("testnet", "127.0.0.1:7", "p")],
        ),
        ("regtest.rpcport=7\nrpcpassword=p\n", [], "-regtest --rpcport=8", [("regtest", "127.0.0.1:8", "p")]),
        (
            "regtest=0\nrpcpassword=p\n[regtest]\nrpcpassword=q\n",
            [],
            "",
            [("mainnet", "127.0.0.1:8332", "p")],
        ),
        ("rpcbind=10.0.0.24\n", [".cookie"], "", [("mainnet", "127.0.0.1:8332", ".cookie")]),
        ("rpcbind=[::1]:9\nrpcallowip=::1\n", [".cookie"], "", [("mainnet", "[::1]:9", ".cookie")]),
        (
            "rpcbind=0.0.0.0\nrpcallowip=::1\nrpccookiefile=c\n",
            ["c"],
            "",
            [("mainnet", "127.0.0.1:8332", "c")],
        ),
    ],
)
def test_options_count_as_in_core(tmp_path, conf, cookies, argv, wanted):
    assert found(tmp_path, conf, *cookies, argv=argv) == wanted


def test_the_configuration_may_name_another_directory_and_file(tmp_path):
    (tmp_path / "rpc.conf").write_text("rpcport=5")
    conf = f"datadir={tmp_path}/disk\nincludeconf=rpc.conf"
    assert found(tmp_path, conf, "disk/.cookie") == [("mainnet", "127.0.0.1:5", "disk/.cookie")]


def test_a_place_that_does_not_exist_has_none(tmp_path):
    assert endpoints([{"datadir": str(tmp_path / "none")}, {"datadir": "~no-such-user/.bitcoin"}]) == []


def test_only_a_bitcoind_on_our_loopback_counts(tmp_path):
    for pid, name, network in (
        ("self", "lnnode", 1),
        ("7", "bitcoind", 1),
        ("8", "bitcoind", 2),
        ("9", "vi", 1),
    ):
        (tmp_path / pid / "ns").mkdir(parents=True)
        (tmp_path / pid / "ns/net").symlink_to(f"net:[{network}]")
        (tmp_path / pid / "cwd").symlink_to("/srv")
        (tmp_path / pid / "comm").write_text(f"{name}\n")
        (tmp_path / pid / "cmdline").write_text(f"{name}\0-signet\0-datadir=coins{pid}\0")
    assert list(running(tmp_path)) == [{"signet": "1", "datadir": "/srv/coins7"}]
