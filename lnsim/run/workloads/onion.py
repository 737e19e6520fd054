"""What may happen to the onion service, as workloads. A target that is down is a frontend's `kill`."""

from typing import assert_never

from lnsim.run.context import Repeated
from lnsim.scenario import workloads as wl
from lnsim.scenario.stage import onion_of


class OnionFault(Repeated[wl.TorFault]):
    """Runs one entry that disturbs tor, or what lntor has to it, once or again and again."""

    async def _act(self) -> None:
        spec, onion = self._spec, onion_of(self._stage)
        match spec:
            case wl.TorRestart():
                self._mark("restart tor")
                await onion.restart()
            case wl.TorKill():
                self._mark("kill tor", spec.for_s)
                await onion.kill(spec.for_s)
            case wl.TorControlCut():
                self._mark("control connection of lntor cut", spec.for_s)
                await onion.cut_control(spec.for_s)
            case wl.TorCircuits():
                self._mark("circuits of onion clients closed")
                await onion.close_circuits()
            case _:
                assert_never(spec)
