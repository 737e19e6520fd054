"""Every served call. Both servers are made from this; a module in `lndapi.handlers` needs no entry here."""

import importlib
import pkgutil

from lndapi import handlers
from lndapi.calls import SERVED

for module in pkgutil.iter_modules(handlers.__path__, f"{handlers.__name__}."):
    importlib.import_module(module.name)

CALLS = tuple(call for _, call in sorted(SERVED.items()))
