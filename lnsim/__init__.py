"""The simulator: loads a clustered Lightning node, breaks it and checks that nothing was lost."""

import node  # noqa: F401 - makes the module paths of earlier releases importable
