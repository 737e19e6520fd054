"""Memoizes pure functions in a simulation, since both channel ends, the checks and restarts repeat them."""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import lru_cache
from typing import Any

import bech32

from node.bitcoin import commitment
from node.crypto import derivation, keys, mnemonic

MAX_RESULTS = 4_096  # of each function
PACKAGES = ("node.", "lnsim.", "bech32")

Function = Callable[..., Any]

# Each takes and returns immutable values, and depends on nothing else.
PURE: tuple[Function, ...] = (
    keys.public_key,
    keys.sign,
    keys.ecdh,
    keys.verify,
    keys.verify_once,
    keys.tweak_add_point,
    keys.tweak_mul_point,
    keys.add_products,
    derivation.node_secret,
    derivation.channel_keys,
    mnemonic.bip39_seed,
    bech32.bech32_polymod,
    commitment.commitment_points,
    commitment.build_commitment,
)


def memoized(function: Function) -> Function:
    """A list counts as the tuple of its items. Arguments that cannot be hashed are passed through."""
    cached = lru_cache(maxsize=MAX_RESULTS)(function)

    def call(*arguments: Any, **named: Any) -> Any:
        frozen = [tuple(each) if type(each) is list else each for each in arguments]
        try:
            return cached(*frozen, **named)
        except TypeError:
            return function(*arguments, **named)

    return call


@contextmanager
def memoizing() -> Iterator[None]:
    """Within the block, every module that has one of the `PURE` functions calls it through a cache."""
    caches = [(function, memoized(function)) for function in PURE]
    modules = [vars(module) for name, module in list(sys.modules.items()) if name.startswith(PACKAGES)]
    swaps = [
        (names, function, cache)
        for function, cache in caches
        for names in modules
        if names.get(function.__name__) is function
    ]
    for names, function, cache in swaps:
        names[function.__name__] = cache
    try:
        yield
    finally:
        for names, function, _ in swaps:
            names[function.__name__] = function
