"""What is only a little ahead of our chain waits for its block, and for nothing else."""

from node.gossip import premature_announcements
from node.gossip.premature_announcements import MAX_AHEAD_BLOCKS, PrematureAnnouncements, is_ahead

HEIGHT = 700_000


def scid(height, index=1):
    return height << 40 | index << 16


def test_only_announcements_a_few_blocks_ahead_are_buffered(pen):
    deep_enough = HEIGHT - 5
    heights = (
        deep_enough,
        deep_enough + 1,
        deep_enough + MAX_AHEAD_BLOCKS,
        deep_enough + MAX_AHEAD_BLOCKS + 1,
    )
    assert [is_ahead(pen.channel(scid(at), "a", "b"), HEIGHT) for at in heights] == [False, True, True, False]


def test_each_is_taken_once_when_its_sixth_block_is_there(pen):
    waiting, (first, second) = (
        PrematureAnnouncements(),
        [pen.channel(scid(HEIGHT + n), "a", "b") for n in (0, 1)],
    )
    assert waiting.keep(first)
    assert waiting.keep(second)
    assert waiting.take(HEIGHT + 4) == []
    assert waiting.take(HEIGHT + 5) == [first]
    assert waiting.take(HEIGHT + 9) == [second]
    assert len(waiting) == 0


def test_the_buffer_is_bounded(pen, monkeypatch):
    monkeypatch.setattr(premature_announcements, "MAX_EARLY", 2)
    waiting, raws = PrematureAnnouncements(), [pen.channel(scid(HEIGHT, n), "a", "b") for n in range(3)]
    assert [waiting.keep(raw) for raw in (*raws, raws[0])] == [True, True, False, True]
