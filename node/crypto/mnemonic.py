"""The seed as recovery words (BIP 39). Its 32 bytes are the entropy of 24 English words; there is no passphrase."""

import re
import unicodedata
from difflib import SequenceMatcher
from functools import cache

import wallycore

from node.errors import Invalid

WORD_COUNT = 24
PREFIX_LETTERS = 4  # BIP 39: they identify a word, and are all that a steel backup holds
MAX_NAMED = 3  # mistyped words in one error; with more, it would show much of the secret
MAX_SHOWN_LETTERS = 12  # of one that is mistyped; the longest word has eight

HEADING = "Recovery words (BIP 39)"

_HEADING = re.compile(
    r"recovery\s+words(\s*\(bip[\s-]*39\))?"
)  # "recovery" is no BIP 39 word, nor is "words"
_WORD = re.compile(r"(?:(?<!\d)(\d{1,2})[\s.):\-]*)?([^\W\d_]\w*)")


def words_of(seed: bytes) -> tuple[str, ...]:
    return tuple(wallycore.bip39_mnemonic_from_bytes(None, seed).split())


def bip39_seed(seed: bytes) -> bytes:
    """The 64 bytes from which any BIP 39 wallet derives its BIP 32 root, given the seed's words."""
    return bytes(wallycore.bip39_mnemonic_to_seed512(" ".join(words_of(seed)), None))


def seed_of(text: str) -> bytes:
    """The seed of the words in `text`, which may be numbered, in capitals or cut to four letters. Raises Invalid."""
    typed = split_words(text)
    if len(typed) != WORD_COUNT:
        raise Invalid(f"recovery words: {len(typed)} given; a node has {WORD_COUNT}")
    words = checked_words(typed)
    try:
        return bytes(wallycore.bip39_mnemonic_to_bytes(None, " ".join(words)))
    except ValueError:
        raise Invalid(
            "recovery words: each is a BIP 39 word, but their checksum is wrong; look for a word that resembles "
            "another, and check the order. LND's aezeed words cannot be used"
        ) from None


def numbered_words(text: str) -> list[tuple[int, str]]:
    """Each word with the number before it, or 0."""
    pairs = _WORD.findall(_HEADING.sub(" ", unicodedata.normalize("NFKC", text).casefold()))
    return [(int(number or 0), word) for number, word in pairs]


def split_words(text: str) -> list[str]:
    """In the order of their numbers if all have one: a list in columns is pasted row by row."""
    words = numbered_words(text)
    # a whole list may come with what was printed around it
    listed = [(number, word) for number, word in words if 0 < number <= WORD_COUNT]
    if sorted(number for number, _ in listed) == list(range(1, WORD_COUNT + 1)):
        words = listed
    if sorted(number for number, _ in words) == list(range(1, len(words) + 1)):
        words.sort()
    return [word for _, word in words]


def checked_words(typed: list[str], first: int = 1) -> list[str]:
    """The words in full; `first` is the position of the first. Raises Invalid, naming those that are mistyped."""
    known = _by_spelling()
    wrong = [
        f'word {position}, "{word[:MAX_SHOWN_LETTERS]}", is not a BIP 39 word; the nearest is "{_nearest(word)}"'
        for position, word in enumerate(typed, first)
        if word not in known
    ]
    if len(wrong) > MAX_NAMED:
        wrong[MAX_NAMED:] = [f"{len(wrong) - MAX_NAMED} more are not in the English word list"]
    if wrong:
        raise Invalid(f"recovery words: {'; '.join(wrong)}")
    return [known[word] for word in typed]


@cache
def _by_spelling() -> dict[str, str]:
    words = [wallycore.bip39_get_word(None, index) for index in range(wallycore.BIP39_WORDLIST_LEN)]
    return {spelling: word for word in words for spelling in (word[:PREFIX_LETTERS], word)}


def _nearest(typed: str) -> str:
    typed = typed[:MAX_SHOWN_LETTERS]

    def closeness(word: str) -> tuple[bool, float, bool]:
        same_start = word[:PREFIX_LETTERS] == typed[:PREFIX_LETTERS]
        return _is_one_slip(typed, word), SequenceMatcher(None, typed, word).ratio(), same_start

    return max(dict.fromkeys(_by_spelling().values()), key=closeness)


def _is_one_slip(typed: str, word: str) -> bool:
    """Whether one letter is wrong, missing or extra, or two neighbours are swapped."""
    at = next((n for n, (a, b) in enumerate(zip(typed, word, strict=False)) if a != b), None)
    if at is None:
        return abs(len(typed) - len(word)) == 1
    ours, theirs = typed[at:], word[at:]
    return ours[1:] in (theirs[1:], theirs) or theirs in (theirs[0] + ours, ours[1::-1] + ours[2:])
