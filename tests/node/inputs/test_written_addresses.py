"""Addresses as people write them."""

import json

import pytest

from node.config.loading import load
from node.config.model import BackendConfig, StandaloneConfig
from node.errors import Refused
from node.inputs.addresses import parse_address


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("[2001:db8::5]:9735", "2001:db8::5"),
        ("[fe80::1%eth0]:9735", "fe80::1%eth0"),
        (":::9735", "::"),
        (":9735", ""),
        ("my_host-1.example.:9735", "my_host-1.example."),
    ],
)
def test_address_is_parsed(text, host):
    assert parse_address(text) == ("tcp", host, 9735)


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({"announce_addresses": ["2001:db8::5:1"]}, r"\[2001:db8::5\]:1 or \[2001:db8::5:1\]:PORT"),
        ({"announce_addresses": ["203.0.113.256:9735"]}, "four numbers"),
        ({"announce_addresses": ["203.0.113:9735"]}, "four numbers"),
        ({"announce_addresses": ["0.0.0.0:9735"]}, "public address"),
        ({"announce_addresses": ["[::]:9735"]}, "public address"),
        ({"admin": "[::1:9740"}, "admin: .*in brackets"),
        ({"admin": "local host:9740"}, "admin: .*host name"),
        ({"admin": "localhost:9740:9740"}, "admin: .*one port"),
        ({"admin": "u:hush@localhost:9740"}, "admin: .*login"),
        ({"tor": {"socks": "socks5://u:hush@127.0.0.1:9050"}}, "tor.socks: .*leave out socks5://"),
        ({"bitcoind": {"url": "http://u:hush@127.0.0.1:8332"}}, "bitcoind.user and bitcoind.password"),
        ({"bitcoind": {"url": "u:hush@127.0.0.1:8332"}}, "bitcoind.url: .*not a URL"),
        ({"bitcoind": {"url": "http://127.0.0.1:83320"}}, "bitcoind.url: .*65535"),
        ({"bitcoind": {"user": "u", "zmq": "tcp://127.0.0.1"}}, "bitcoind.zmq: .*HOST:PORT"),
        ({"data_dir": "/" + "d" * 100}, "data_dir: .*at most 107 bytes"),
        ({"api": "unix:/" + "é" * 60}, "api: .*at most 107 bytes"),
        ({"data_dir": "~nobody-at-all/node"}, "data_dir: .*no home directory"),
    ],
    ids=str,
)
def test_a_wrong_address_is_refused_and_no_login_is_shown(tmp_path, settings, says):
    path, backend = tmp_path / "node.yaml", {"bitcoind": {"user": "u"}} | settings
    for kind, raw in ((BackendConfig, backend), (StandaloneConfig, {"backend": backend})):
        path.write_text(json.dumps(raw))
        with pytest.raises(Refused, match=says) as refused:
            load(kind, path, {})
        assert "hush" not in str(refused.value)
