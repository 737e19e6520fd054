"""The sighashes of P2WPKH and P2TR key-path inputs."""

from collections.abc import Sequence

import wallycore as wally

from node.bitcoin.transaction import TxOut

SIGHASH_DEFAULT = wally.WALLY_SIGHASH_DEFAULT
CACHE_ENTRIES = 16


class Sighashes:
    """For one transaction. `spent` has the output that each input spends, where it is known."""

    def __init__(self, raw: bytes, spent: Sequence[TxOut | None]) -> None:
        self._tx = wally.tx_from_bytes(raw, wally.WALLY_TX_FLAG_USE_WITNESS)
        self._scripts, self._values = wally.map_init(len(spent), None), wally.map_init(len(spent), None)
        for index, output in enumerate(spent):
            if output is not None:
                wally.map_add_integer(self._scripts, index, output.script)
                wally.map_add_integer(self._values, index, output.sat.to_bytes(8, "little"))
        self._cache = wally.map_init(CACHE_ENTRIES, None)  # else the time is quadratic in the inputs

    def p2wpkh(self, index: int, script: bytes) -> bytes:
        code = bytes(wally.scriptpubkey_p2pkh_from_bytes(script[2:], 0))
        return self._digest(index, code, wally.WALLY_SIGHASH_ALL, wally.WALLY_SIGTYPE_SW_V0)

    def p2tr(self, index: int, kind: int = SIGHASH_DEFAULT) -> bytes:
        """Needs the outputs that all inputs spend."""
        return self._digest(index, None, kind, wally.WALLY_SIGTYPE_SW_V1)

    def _digest(self, index: int, script_code: bytes | None, kind: int, version: int) -> bytes:
        found = wally.tx_get_input_signature_hash(
            self._tx, index, self._scripts, None, self._values, script_code, 0, wally.WALLY_NO_CODESEPARATOR,
            None, None, kind, version, self._cache,
        )  # fmt: skip
        return bytes(found)
