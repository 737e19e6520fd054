"""`lnsim-bitcoin-cli`: a replacement for bitcoin-cli, with the same arguments, output and exit status.

Core Lightning runs it for every call, several times a second. So it speaks HTTP itself and imports almost
nothing: a call takes 60 ms of CPU, against 130 ms with http.client and msgspec.
"""

import json
import socket
import sys
import time
from binascii import b2a_base64

HOST = "127.0.0.1"
REGTEST_PORT = 18443
TIMEOUT_S = 900.0  # as bitcoin-cli's -rpcclienttimeout
RETRY_S = 0.2
READ_BYTES = 1 << 20
NOT_REACHED = 1
UNAUTHORIZED = b"401"

# The arguments that are JSON and not text, by method and position. A test compares this with the methods.
JSON_ARGUMENTS: dict[str, tuple[int, ...]] = {
    "combinepsbt": (0,),
    "createrawtransaction": (0, 1, 2, 3),
    "createwallet": (1, 2, 4, 5, 6),
    "decoderawtransaction": (1,),
    "estimatesmartfee": (0,),
    "finalizepsbt": (1,),
    "fundrawtransaction": (1, 2),
    "generate": (0,),
    "generateblock": (1, 2),
    "generatetoaddress": (0, 2),
    "getbalance": (1, 2, 3),
    "getblock": (1,),
    "getblockhash": (0,),
    "getblockheader": (1,),
    "getrawmempool": (0, 1),
    "getrawtransaction": (1,),
    "gettransaction": (1, 2),
    "gettxout": (1, 2),
    "gettxspendingprevout": (0,),
    "listreceivedbyaddress": (0, 1),
    "listdescriptors": (0,),
    "listsinceblock": (1, 2, 3, 4),
    "listtransactions": (1, 2, 3),
    "listunspent": (0, 1, 2, 3, 4),
    "loadwallet": (1,),
    "lockunspent": (0, 1, 2),
    "scantxoutset": (1,),
    "sendmany": (1, 2, 4, 5, 6),
    "sendtoaddress": (4, 5, 6, 8, 10),
    "setfeeestimate": (0,),
    "setfeemarket": (0,),
    "setlastingfees": (0,),
    "signrawtransactionwithwallet": (1,),
    "submitpackage": (0,),
    "testmempoolaccept": (0,),
    "unloadwallet": (1,),
    "utxoupdatepsbt": (1,),
    "walletcreatefundedpsbt": (0, 1, 2, 3, 4),
    "walletpassphrase": (1,),
    "walletprocesspsbt": (1, 3, 4),
}


class CliError(Exception):
    """An error, with the exit status that bitcoin-cli uses for it."""

    def __init__(self, text: str, status: int = NOT_REACHED) -> None:
        super().__init__(text)
        self.status = status


def main() -> None:
    """Entry point."""
    try:
        text = _run(sys.argv[1:])
    except CliError as failed:
        print(failed, file=sys.stderr)  # noqa: T201 - a command's answer
        sys.exit(failed.status)
    if text:
        print(text)  # noqa: T201 - a command's answer


def _run(arguments: list[str]) -> str:
    count = next((n for n, text in enumerate(arguments) if not text.startswith("-")), len(arguments))
    options = dict(_option(text) for text in arguments[:count])
    method, *params = arguments[count:] or [""]
    if not method:
        raise CliError("error: too few parameters (need at least command)")
    if "stdinrpcpass" in options:
        options["rpcpassword"] = sys.stdin.readline().rstrip("\n")
    if "stdin" in options:
        params += sys.stdin.read().splitlines()
    return _shown(_ask(options, method, [_value(method, n, text) for n, text in enumerate(params)]))


def _option(text: str) -> tuple[str, str]:
    name, _, value = text.lstrip("-").partition("=")
    return name, value


def _value(method: str, position: int, text: str) -> object:
    if position not in JSON_ARGUMENTS.get(method, ()):
        return text
    try:
        value: object = json.loads(text)
    except ValueError:
        raise CliError(f"error: Error parsing JSON: {text}") from None
    return value


def _ask(options: dict[str, str], method: str, params: list[object]) -> str:
    """Send the request, and return the response body. With -rpcwait, retry until the server listens."""
    body = json.dumps({"id": 1, "method": method, "params": params}).encode()
    wait_s = float(options.get("rpcwaittimeout") or "inf") if "rpcwait" in options else 0.0
    deadline = time.monotonic() + wait_s
    host, _, port = options.get("rpcconnect", HOST).partition(":")
    place = (host, int(options.get("rpcport") or port or REGTEST_PORT))
    while True:
        try:
            head, _, answer = _post(place, options, body).partition(b"\r\n\r\n")
            break
        except OSError as error:
            if time.monotonic() >= deadline:
                raise CliError(f"error: Could not connect to the server {host}:{place[1]}: {error}") from None
            time.sleep(RETRY_S)
    if head.split(b" ", 2)[1:2] == [UNAUTHORIZED]:
        raise CliError("error: Authorization failed: Incorrect rpcuser or rpcpassword")
    return answer.decode()


def _post(place: tuple[str, int], options: dict[str, str], body: bytes) -> bytes:
    """HTTP/1.0: the answer ends with the connection."""
    path = f"/wallet/{options['rpcwallet']}" if "rpcwallet" in options else "/"
    credentials = b2a_base64(_credentials(options).encode(), newline=False).decode()
    head = (
        f"POST {path} HTTP/1.0\r\nHost: {place[0]}\r\nAuthorization: Basic {credentials}\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n"
    )
    timeout_s = float(options.get("rpcclienttimeout") or TIMEOUT_S)
    with socket.create_connection(place, timeout_s or None) as connection:
        connection.sendall(head.encode() + body)
        return b"".join(iter(lambda: connection.recv(READ_BYTES), b""))


def _credentials(options: dict[str, str]) -> str:
    if "rpcpassword" in options:
        return f"{options.get('rpcuser', '')}:{options['rpcpassword']}"
    cookie = options.get("rpccookiefile") or f"{options.get('datadir', '.')}/.cookie"
    try:
        with open(cookie) as file:  # noqa: PTH123 - pathlib takes as long to load as all else here
            return file.read()
    except OSError as error:
        raise CliError(f"error: no -rpcpassword, and no cookie file: {cookie}: {error.strerror}") from None


def _shown(answer: str) -> str:
    """The output: a string as it is, nothing for null, else the raw JSON, since floats would alter its numbers."""
    reply = json.loads(answer)
    if error := reply["error"]:
        text = f"error code: {error['code']}\nerror message:\n{error['message']}"
        raise CliError(text, abs(error["code"]))
    result = reply["result"]
    if result is None or isinstance(result, str):
        return result or ""
    begin = answer.index('"result":') + len('"result":')
    _, end = json.JSONDecoder().raw_decode(answer, begin)
    return answer[begin:end]
