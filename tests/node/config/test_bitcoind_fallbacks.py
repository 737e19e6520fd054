"""Several bitcoinds in a file, in the environment, in a standby's settings and in firewall rules."""

import pytest

from node.backend.members.standby_settings import standby_settings, standby_warnings
from node.config.bitcoind import BitcoindConfig, BitcoindFallbackConfig, with_first
from node.config.cluster import ClusterConfig
from node.config.loading import checked, load_backend
from node.config.model import BackendConfig
from node.errors import Refused
from node.install.render.nftables import bitcoind_ports

FIRST = "url: 'http://10.0.0.1:8332', user: one, password: p1, wallet: hot"
SECOND = "url: 'http://10.0.0.2:8332', user: two, password: '0123', zmq: 'tcp://10.0.0.2:28332'"
BOTH = BitcoindConfig(
    *("http://10.0.0.1:8332", "one", "p1"),
    wallet="hot",
    fallbacks=(BitcoindFallbackConfig("http://10.0.0.2:8332", "two", "0123", zmq="tcp://10.0.0.2:28332"),),
)
AS_SECTION = f"bitcoind: {{{FIRST}, fallbacks: [{{{SECOND}}}]}}"
AS_LIST = f"bitcoind: [{{{FIRST}}}, {{{SECOND}}}]"


@pytest.fixture
def loaded(tmp_path):
    def read(text, **environment):
        (tmp_path / "node.yaml").write_text(text)
        return load_backend(tmp_path / "node.yaml", environment)

    return read


@pytest.mark.parametrize("text", [AS_SECTION, AS_LIST, f"backend: {{{AS_LIST}}}"])
def test_fallbacks_follow_the_section_or_the_first_entry_of_a_list(loaded, text):
    assert loaded(text).bitcoind == BOTH


def test_the_environment_adds_and_changes_entries(loaded):
    entry = {"URL": "http://10.0.0.2:8332", "USER": "two", "PASSWORD": "0123", "ZMQ": "tcp://10.0.0.2:28332"}
    numbered = {f"LNNODE_BITCOIND__FALLBACKS__0__{name}": value for name, value in entry.items()}
    assert loaded(f"bitcoind: {{{FIRST}}}", **numbered).bitcoind == BOTH
    assert loaded(f"bitcoind: {{{FIRST}}}", LNNODE_BITCOIND__FALLBACKS=f"[{{{SECOND}}}]").bitcoind == BOTH
    changed = loaded(AS_LIST, LNNODE_BITCOIND__PASSWORD="a", LNNODE_BITCOIND__FALLBACKS__0__PASSWORD="1 #b")
    assert (changed.bitcoind.password, changed.bitcoind.fallbacks[0].password) == ("a", "1 #b")
    with pytest.raises(Refused, match="FALLBACKS__2__URL: the list has 1 entries"):
        loaded(AS_LIST, LNNODE_BITCOIND__FALLBACKS__2__URL="http://10.0.0.3:8332")
    with pytest.raises(Refused, match="fallbacks is not a section"):
        loaded(AS_LIST, LNNODE_BITCOIND__FALLBACKS__URL="http://10.0.0.3:8332")


@pytest.mark.parametrize(
    ("entry", "says"),
    [
        ("user: two", r"fallbacks\[0\].*missing required field `url`"),
        ("url: 'http://10.0.0.2:8332'", r"fallbacks\[0\]: no credentials"),
        ("url: 'http://u:secret@10.0.0.2:8332'", r"put it in bitcoind.fallbacks\[0\].user"),
        ("url: 'http://10.0.0.1:8332/', user: two", r"fallbacks\[0\].url: .* is also bitcoind.url"),
        (f"{SECOND}, wallet: hot", r"fallbacks\[0\].*unknown field `wallet`"),
        ("url: 'http://10.0.0.2:8332', user: two, zmq: 'udp://x'", r"fallbacks\[0\].zmq"),
    ],
)
def test_a_wrong_entry_is_named(loaded, entry, says):
    with pytest.raises(Refused, match=says) as caught:
        loaded(f"bitcoind: [{{{FIRST}}}, {{{entry}}}]")
    assert "secret" not in str(caught.value)


def test_tor_only_covers_fallbacks(loaded):
    tor = "tor: {only: true, socks: '127.0.0.1:9050'}"
    with pytest.raises(Refused, match=r"fallbacks\[0\].url: is outside the private network"):
        loaded(f"{tor}\nbitcoind: [{{{FIRST}}}, {{url: 'http://node.example:8332', user: two}}]")


def test_a_standby_inherits_them_and_may_prefer_one():
    settings = standby_settings(BackendConfig(bitcoind=BOTH), "10.0.0.9")
    assert checked(BackendConfig, settings, "token").bitcoind == BOTH
    swapped = with_first(settings["bitcoind"], {"url": "http://10.0.0.2:8332"})
    own = checked(BackendConfig, settings | {"bitcoind": swapped}, "token").bitcoind
    assert (own.user, own.zmq, own.wallet) == ("two", "tcp://10.0.0.2:28332", "hot")
    assert own.fallbacks == (BitcoindFallbackConfig("http://10.0.0.1:8332", "one", "p1"),)


def test_a_standby_is_warned_of_a_fallback_on_the_leaders_host():
    local = BitcoindConfig(
        BOTH.url, "one", fallbacks=(BitcoindFallbackConfig("http://127.0.0.1:8332", cookie_file="/c"),)
    )
    config = BackendConfig(
        bitcoind=local, database="postgresql://10.0.0.4/n", cluster=ClusterConfig(host="10.0.0.5")
    )
    assert [each.split()[0] for each in standby_warnings(config)] == [
        "bitcoind.fallbacks[0].url",
        "bitcoind.fallbacks[0].cookie_file",
    ]


def test_the_firewall_of_a_host_opens_the_ports_of_its_own_bitcoind():
    urls = [*BOTH.urls.values(), "http://127.0.0.1:18443", "ipc:///run/zmq"]
    assert bitcoind_ports(urls, "10.0.0.2") == [8332, 28332]
    assert bitcoind_ports(urls, "10.0.0.1") == [8332]
    assert bitcoind_ports(urls, "10.0.0.3") == []
    assert set(bitcoind_ports(urls, "")) == {8332, 28332}
