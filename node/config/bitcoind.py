"""The `bitcoind` section: the primary bitcoind, and the fallbacks for when it is down or behind."""

from typing import Annotated, Any
from urllib.parse import urlsplit

from node.config.section import ConfigSection, about
from node.errors import Refused
from node.inputs.addresses import check_address, check_url

MAX_FALLBACKS = 7


class BitcoindFallbackConfig(ConfigSection, frozen=True):
    url: Annotated[str, about("URL of the JSON-RPC interface of a further bitcoind, which needs no wallet.")]
    user: Annotated[str, about("Its RPC user. If empty, its `cookie_file` is used.")] = ""
    password: Annotated[str, about("Its RPC password.")] = ""
    cookie_file: Annotated[str, about("Path of its .cookie file.")] = ""
    zmq: Annotated[
        str, about("Its endpoint of both zmqpubhashblock and zmqpubrawtx. If empty, it is polled.")
    ] = ""


class BitcoindConfig(ConfigSection, frozen=True):
    url: Annotated[str, about("URL of bitcoind's JSON-RPC interface.")] = "http://127.0.0.1:18443"
    user: Annotated[str, about("RPC user. If empty, `cookie_file` is used.")] = ""
    password: Annotated[str, about("RPC password.")] = ""
    cookie_file: Annotated[str, about("Path of bitcoind's .cookie file.")] = ""
    wallet: Annotated[
        str,
        about("Name of the bitcoind wallet that funds channels, pays fee bumps and receives swept funds."),
    ] = ""
    zmq: Annotated[
        str, about("Endpoint of both zmqpubhashblock and zmqpubrawtx. If empty, bitcoind is polled.")
    ] = ""
    poll_interval_s: Annotated[float, about("Interval between polls for new blocks.", gt=0)] = 1.0
    max_block_gap_s: Annotated[
        float | None,
        about(
            "After this long without a block, raise an alarm and refuse new channels and payments. If "
            "null: 7200, or no limit on regtest."
        ),
    ] = None
    fallbacks: Annotated[
        tuple[BitcoindFallbackConfig, ...],
        about(
            "Further bitcoinds in order of preference, each with url, user and password or cookie_file, and zmq.",
            max_length=MAX_FALLBACKS,
        ),
    ] = ()

    @property
    def hosts(self) -> tuple[str, ...]:
        return tuple(urlsplit(each.url).hostname or "" for each in self.by_field.values())

    @property
    def by_field(self) -> "dict[str, BitcoindConfig | BitcoindFallbackConfig]":
        """The primary and its fallbacks in order, by the path of their sections."""
        return {"bitcoind": self} | {
            f"bitcoind.fallbacks[{n}]": each for n, each in enumerate(self.fallbacks)
        }

    @property
    def urls(self) -> dict[str, str]:
        """Everything that the backend connects to, by field."""
        return {
            f"{path}.{name}": url
            for path, each in self.by_field.items()
            for name, url in (("url", each.url), ("zmq", each.zmq))
        }


def normal_url(url: str) -> str:
    return url.rstrip("/").replace("//localhost:", "//127.0.0.1:")


def with_first(section: dict[str, Any], first: dict[str, str]) -> dict[str, Any]:
    """The section with these fields replaced. If they name one of its fallbacks, the two change places."""
    fallbacks: list[dict[str, Any]] = list(section.get("fallbacks", ()))
    for n, each in enumerate(fallbacks):
        if normal_url(each["url"]) == normal_url(first.get("url", "")):
            own = {
                name: section[name] for name in BitcoindFallbackConfig.__struct_fields__ if name in section
            }
            fallbacks[n] = {"url": BitcoindConfig().url} | own
            shared = {name: value for name, value in section.items() if name not in own}
            return shared | each | first | {"fallbacks": fallbacks}
    return section | first


def fold_list(raw: dict[str, Any]) -> None:
    """`bitcoind` may be written as a list: the section, then its fallbacks."""
    parts: list[Any] = [raw, raw.get("backend")]
    for part in parts:
        match part:
            case {"bitcoind": [dict(first), *others]} if "fallbacks" not in first:
                part["bitcoind"] = first | {"fallbacks": others}


def check_bitcoind(config: BitcoindConfig, source: str) -> None:
    """Reject bitcoind settings with which the node would wait for ever. Raises Refused."""
    seen: dict[str, str] = {}
    for path, each in config.by_field.items():
        field = f"{source}: {path}"
        check_url(each.url, f"{field}.url", ("http", "https"), f"put it in {path}.user and {path}.password")
        if not each.user and not each.cookie_file:
            raise Refused(f"{field}: no credentials; set cookie_file, or user and password")
        if each.zmq and not each.zmq.startswith("ipc://"):
            check_url(each.zmq, f"{field}.zmq", ("tcp",))
            check_address(each.zmq.removeprefix("tcp://"), f"{field}.zmq")
    for field, url in config.urls.items():
        if url and seen.setdefault(normal_url(url), field) != field:
            raise Refused(
                f"{source}: {field}: {url} is also {seen[normal_url(url)]}; each bitcoind needs its own"
            )
