"""Planted bugs in measurements, which the seeds must find."""

from __future__ import annotations

from typing import Any, Final

from loggos.base.ids import Index, Stamps
from loggos.fleet.machine.state_machine import FleetStateMachine
from loggos.fleet.state.commands import EndMeasurement
from tests.fleet.simulation.measure.node import MeasuringAgent, MeasuringFleet
from tests.fleet.simulation.node import SimFleet


class OutlivesItsCommand(MeasuringFleet):
    """The agent does not notice that its client has gone."""

    class Agent(MeasuringAgent):
        class Broken(MeasuringAgent.API):  # type: ignore[name-defined,misc]
            def _is_followed(self, running: Any) -> bool:
                return True

        API = Broken

    AGENT_PROCESS = Agent
    RULES = ("shift", "spare")


class TrustsItsAgentToEnd(MeasuringFleet):
    """Only the measuring agent ends a measurement, even if it is fenced."""

    class Broken(FleetStateMachine):
        def _end_unattended_measurements(self, index: Index, stamps: Stamps) -> bool:
            return False

    MACHINE = Broken
    RULES = ("progress",)


class IgnoresRollouts(MeasuringFleet):
    """A measurement continues through a rollout, and its result is stored."""

    class Agent(MeasuringAgent):
        class Broken(MeasuringAgent.API):  # type: ignore[name-defined,misc]
            def why_over(self, running: Any, leader: int) -> str:
                why: str = super().why_over(running, leader)
                return "" if "rollout" in why else why

        API = Broken

    class Broken(FleetStateMachine):
        def _end_measurement(self, command: EndMeasurement, index: Index, stamps: Stamps) -> int:
            if command.result is not None:
                self.measurements.put(command.result)
            return super()._end_measurement(command, index, stamps)

    AGENT_PROCESS = Agent
    MACHINE = Broken
    RULES = ("revision", "spare")


PLANTED: Final[dict[str, type[SimFleet]]] = {
    bug.__name__: bug for bug in (OutlivesItsCommand, TrustsItsAgentToEnd, IgnoresRollouts)
}
