"""Recovery words: BIP 39's vectors, words as people write them down, and what a mistake is told."""

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.crypto.mnemonic import HEADING, bip39_seed, seed_of, words_of
from node.errors import Invalid
from node.install.words import WARNING, listed

SEED = bytes.fromhex("68a79eaca2324873eacc50cb9c6eca8cc68ea5d936f98787c60c7ebc74e6ce7c")
PHRASE = (
    "hamster diagram private dutch cause delay private meat slide toddler razor book "
    "happy fancy gospel tennis maple dilemma loan word shrug inflict delay length"
)
WORDS = PHRASE.split()


def changed(**by_position):
    return " ".join(by_position.get(f"w{n}", word) for n, word in enumerate(WORDS, 1))


def test_the_seed_is_the_entropy_of_bip_39():
    assert list(words_of(SEED)) == WORDS
    assert words_of(bytes(32)) == ("abandon",) * 23 + ("art",)
    assert bip39_seed(SEED) == hashlib.pbkdf2_hmac("sha512", " ".join(WORDS).encode(), b"mnemonic", 2_048)


@given(st.binary(min_size=32, max_size=32))
def test_every_seed_comes_back_from_its_words(seed):
    assert seed_of(" ".join(words_of(seed))) == seed


@pytest.mark.parametrize(
    "text",
    [
        "\r\n".join(WORDS).upper(),
        ", ".join(f'"{word}"' for word in WORDS),
        "\u00a0".join(word[:4] for word in WORDS),
        "\n".join(f"{n}) {word}" for n, word in enumerate(WORDS, 1)),
        "\n".join(f"{n + 1}. {WORDS[n]}\t{n + 13}.{WORDS[n + 12]}" for n in range(12)),
    ],
    ids=["capitals", "quoted", "four letters", "numbered", "columns"],
)
def test_words_as_people_write_them(text):
    assert seed_of(text) == SEED


@pytest.mark.parametrize(
    ("position", "typed"),
    [(1, "hamstr"), (3, "pirvate"), (10, "todler"), (15, "g0spel"), (18, "dilemna"), (24, "lenght")],
)
def test_a_mistyped_word_is_named_with_the_nearest(position, typed):
    with pytest.raises(Invalid) as why:
        seed_of(changed(**{f"w{position}": typed}))
    assert f'word {position}, "{typed}",' in str(why.value)
    assert f'the nearest is "{WORDS[position - 1]}"' in str(why.value)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("", "0 given"),
        (" ".join(WORDS[:12]), "12 given; a node has 24"),
        (changed(w2=WORDS[3], w4=WORDS[1]), "checksum"),
        (" ".join(f"{word}xq" for word in WORDS), "21 more"),
    ],
)
def test_other_mistakes_do_not_show_the_secret(text, says):
    with pytest.raises(Invalid, match=says) as why:
        seed_of(text)
    assert not any(word in str(why.value) for word in WORDS[3:6])


@pytest.mark.parametrize(
    "after", ["", f"{WARNING}\nNote the birthday too, block 900012: it shortens the rescan."]
)
def test_the_words_are_read_with_what_is_printed_around_them(after):
    assert seed_of(f"{HEADING}\n\n{listed(WORDS)}\n\n{after}") == SEED
    assert seed_of(f"{HEADING}: {PHRASE}") == SEED
