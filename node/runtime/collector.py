"""Python's collector of cyclic garbage: it holds up everybody while it looks through all that there is."""

import gc

# Between two collections. With Python's 700, a batch of HTLCs is looked through several times before it ends.
YOUNG_OBJECTS = 10_000


def spare() -> None:
    """What is there now is there for good: never look through it again. To be called once a process is ready.

    A tenth of a second of a backend with a thousand channels, and again and again; a graph makes it more.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(YOUNG_OBJECTS)
