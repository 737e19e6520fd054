"""Creates our BOLT 12 offers, and answers invoice requests. An invoice is stored only once it is paid."""

from msgspec.structs import replace

from node.backend.offers.context import Bolt12Context
from node.backend.offers.inbound_gate import OF_OFFER
from node.backend.offers.offer_table import OfferRequirements, OfferTable, StoredOffer
from node.backend.store.tables import OFFERS
from node.crypto.keys import public_key
from node.errors import DoesNotExist, MalformedMessage, Refused
from node.payment.bolt12 import offer, request
from node.payment.bolt12.keyring import METADATA_SIZE
from node.payment.onion_messages import ReceivedOnionMessage
from node.runtime import logs
from node.wire.bolt12 import INVOICE, OfferFields
from node.wire.codec import decode_tlvs

log = logs.get("offers")


class OwnOffer(StoredOffer, frozen=True, kw_only=True):
    payments: int = 0
    received_msat: int = 0

    @property
    def offer(self) -> offer.Bolt12Offer:
        return offer.Bolt12Offer(self.raw, decode_tlvs(OfferFields, self.raw))

    def read_needs(self) -> OfferRequirements:
        fields = self.offer.fields
        return OfferRequirements.of(fields.offer_paths or (), fields.offer_amount)


class OfferIssuer:
    def __init__(self, parts: Bolt12Context) -> None:
        self._parts = parts
        self.table = OfferTable(
            parts.runtime, parts.journal, parts.store, OFFERS, OwnOffer, OwnOffer.read_needs
        )

    async def create(
        self,
        *,
        amount_msat: int | None,
        description: str,
        issuer: str,
        expiry_s: int | None,
        quantity_max: int | None,
        blinded: bool | None,
    ) -> OwnOffer:
        """Create an offer, durably. Raises Refused."""
        parts, metadata = self._parts, self._parts.runtime.entropy(METADATA_SIZE)
        expires_at_s = None if expiry_s is None else parts.gate.expires_at_s(expiry_s)
        paths = parts.gate.paths(metadata, blinded)
        made = offer.write(
            chain_hash=parts.chain_hash,
            metadata=metadata,
            issuer_id=public_key(parts.keyring.secret(metadata, is_hidden=bool(paths))),
            paths=paths,
            amount_msat=amount_msat,
            description=description,
            issuer=issuer,
            expires_at_s=expires_at_s,
            quantity_max=quantity_max,
        )
        own = OwnOffer(
            id=made.offer_id,
            raw=made.raw,
            number=parts.books.numbers.draw(),
            created_s=parts.runtime.now(),
            expires_at_s=expires_at_s,
            needs=OfferRequirements.of(paths, amount_msat),
        )
        await self.table.add(own)
        return own

    async def find(self, offer_id: bytes) -> OwnOffer:
        own = await self.table.find(offer_id)
        if own is None:
            raise DoesNotExist(f"offer_id: no such offer: {offer_id.hex()}; `offers` lists them")
        return own

    async def disable(self, offer_id: bytes) -> OwnOffer:
        """Durable on return; doing it again changes nothing. Raises Refused."""
        own = await self.find(offer_id)
        if own.disabled_s is None:
            own = replace(own, disabled_s=self._parts.runtime.now())
            self.table.write(own)
        await self._parts.journal.stored()
        return own

    def answer(self, message: ReceivedOnionMessage) -> None:
        """An invoice request. Raises Refused or MalformedMessage for one that is ignored."""
        if message.reply_path is None:
            raise Refused("an invoice request has no reply path")
        self._parts.gate.admit(message, OF_OFFER)
        try:
            payment_hash, made = self._invoice(message.content)
        except (Refused, MalformedMessage) as error:
            self._parts.gate.refuse(message, error)
        else:
            self._parts.gate.answer(message, INVOICE, made, payment_hash)  # bolt12.request_reader.reply

    def _invoice(self, content: bytes) -> tuple[bytes, bytes]:
        parts, own = self._parts, self.table.kept.get(offer.id_of(content))
        if own is None:  # bolt12.request_reader.offer
            raise Refused("the offer is unknown")
        if own.disabled_s is not None:
            raise Refused("the offer was disabled")
        asked = request.read(content)
        amount_msat = request.amount_to_invoice(asked, parts.chain_hash, parts.runtime.now())
        is_hidden = asked.fields.offer_paths is not None
        secret = parts.keyring.secret(asked.fields.offer_metadata or b"", is_hidden=is_hidden)
        try:
            # bolt12.request_reader.fresh
            return parts.invoice(asked, amount_msat, secret, is_hidden=is_hidden)
        except Refused as error:
            log.warning("invoice_request_refused", offer_id=own.id.hex(), error=str(error))
            raise Refused(
                "the issuer cannot receive this amount now"
            ) from error  # our channels are not its business

    def description(self, offer_id: bytes) -> str | None:
        """None if payments of its invoices are refused."""
        own = self.table.kept.get(offer_id)
        return None if own is None or own.disabled_s is not None else own.offer.fields.offer_description or ""

    def is_blinded(self, offer_id: bytes) -> bool:
        """Or may have been: an offer that ended long ago is not in memory."""
        own = self.table.kept.get(offer_id)
        return own is None or own.offer.fields.offer_paths is not None

    def count(self, offer_id: bytes, received_msat: int) -> None:
        """Count a payment of the offer, in the transaction that stores it."""
        if (own := self.table.kept.get(offer_id)) is not None:
            self.table.write(
                replace(own, payments=own.payments + 1, received_msat=own.received_msat + received_msat)
            )
