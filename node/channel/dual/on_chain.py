"""Follows the chain's choice among a dual-funded channel's funding transactions."""

from msgspec.structs import replace

from node.channel import chain, fundings
from node.channel.dual import attempts
from node.channel.effects import Effects, StoreChannel, WatchFundings
from node.channel.failing import rebroadcast_commitment
from node.channel.model import OPENING, Channel, ChannelLifecycle
from node.channel.onchain.spends import IRREVOCABLE_BLOCKS
from node.crypto.derivation import ChannelKeys


def followed(ch: Channel, keys: ChannelKeys) -> tuple[Channel, Effects]:
    """Make an earlier or later attempt the channel's funding, if that is the one in a block."""
    if ch.funding is None or ch.funding.height or ch.splicing.index:
        return ch, ()
    winner = next((each for each in ch.splicing.inactive if each.info.height and not each.index), None)
    # after the first update, our commitment on another attempt is revoked
    if winner is None or not fundings.has_commitment(ch, winner) or ch.remote_next is not None:
        return ch, ()
    if ch.remote_commit is None or ch.remote_commit.number or ch.offered or ch.received:
        return ch, ()
    spent = fundings.spend_of(ch, winner)
    ch = fundings.switched(replace(ch, spent=spent), winner)
    return ch, (StoreChannel(), WatchFundings(), *(() if spent else rebroadcast_commitment(ch, keys)))


def double_spent(ch: Channel, txid: bytes) -> tuple[Channel, Effects]:
    """Close the channel once none of its funding transactions can confirm."""
    dual = ch.dual
    if dual is None or ch.phase in OPENING or txid in dual.double_spent:
        return ch, ()
    dual = replace(dual, double_spent=(*dual.double_spent, txid))
    ch = replace(ch, dual=dual)
    is_void = all(each.tx.txid in dual.double_spent for each in dual.signed)
    if is_void and not any(each.info.height for each in fundings.fundings(ch)):
        return chain.funding_double_spent(ch)
    return ch, () if ch.phase is ChannelLifecycle.FORGOTTEN else (StoreChannel(),)


def block(ch: Channel) -> tuple[Channel, Effects]:
    """Forget the other attempts, and with them the negotiation, once no reorg can revive them."""
    if ch.dual is None or ch.depth < IRREVOCABLE_BLOCKS:
        return ch, ()
    ch, effects = attempts.dropped(ch, "the funding has confirmed")
    if not ch.splicing.index:  # else splicing prunes them
        inactive = tuple(each for each in ch.splicing.inactive if each.index)
        ch = replace(ch, splicing=replace(ch.splicing, inactive=inactive))
    return replace(ch, dual=None), (StoreChannel(), WatchFundings(), *effects)
