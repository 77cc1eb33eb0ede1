"""Reads the history from which the time until full is computed."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from loggos.capacity.api.endpoints import PlanInputs
from loggos.capacity.planning.filling import NODE_METRICS, Filling, node_fillings, volume_fillings, volume_keys, what_grows
from loggos.capacity.planning.trend import DAY_S, HISTORY_S, HOUR_S, MINUTE_S
from loggos.capacity.planning.usage import RECENT_SAMPLES, Points, Usage
from loggos.client.admin_api import AdminError
from loggos.fleet.history.endpoints import History
from loggos.fleet.history.parts import PART
from loggos.fleet.history.series import Key
from loggos.fleet.volumes.views import VolumeListing, VolumeView
from loggos.protocols.api.error_codes import ErrorCode

if TYPE_CHECKING:
    from loggos.client.fleet.api import FleetClient

FINE_S: Final = 40 * MINUTE_S  # the span that is read in single minutes
NAMES_MAX: Final = 100  # of one query, whose points are limited
PART_STEPS: Final = 6  # of a trend's window, of which the first and the last are compared


class TrendHistory:
    """Reads weeks in hours, 2 days in steps of 5 minutes, and FINE_S in minutes. It keeps the first two between calls."""

    def __init__(self) -> None:
        self._kept: dict[int, tuple[int, Sequence[str], Points]] = {}  # by step: when, and for which names, it was read
        self._sample_s = 0

    def of_nodes(self, api: FleetClient) -> Usage:
        """Return the history of all nodes. Raises what `FleetClient.call` raises."""
        return self._read(api, [""], NODE_METRICS)

    def of_volumes(self, api: FleetClient, volumes: Sequence[VolumeView]) -> Usage:
        """Return the history of volumes. Raises what `FleetClient.call` raises."""
        return self._read(api, [key.name for volume in volumes for key in volume_keys(volume)], (PART,))

    def _read(self, api: FleetClient, names: Sequence[str], metrics: Sequence[str]) -> Usage:
        usage = Usage(msgspec.convert(api.call("plan.inputs"), PlanInputs))
        now_s = usage.inputs.now_s

        def read(since_s: int, step_s: int, kept_s: int) -> Points:
            read_s, kept_names, points = self._kept.pop(step_s, (0, (), {}))
            if kept_names != names or not 0 <= now_s - read_s < kept_s:
                read_s, points = now_s, {}
                for start in range(0, len(names), NAMES_MAX):
                    some = list(filter(None, names[start : start + NAMES_MAX]))
                    if history := _query(api, names=some, metrics=metrics, since_s=since_s, step_s=step_s):
                        points.update(_points(history))
                        usage.missing.update(history.missing)
                        self._sample_s = history.sample_s
            if not usage.missing:
                self._kept[step_s] = (read_s, names, points)
            return points

        usage.hourly = read(HISTORY_S, HOUR_S, HOUR_S)
        fine_s = min(FINE_S, RECENT_SAMPLES * self._sample_s)
        coarse, fine = read(2 * DAY_S, 5 * MINUTE_S, fine_s // 2), read(fine_s, MINUTE_S, 0)
        for key in {*coarse, *fine}:
            own = fine.get(key, [])
            usage.recent[key] = [point for point in coarse.get(key, ()) if not own or point.time_s < own[0].time_s] + own
        return usage


def _query(api: FleetClient, **arguments: Any) -> History | None:
    """Return the history of the scope "node", or None if the agent is of a release that records no parts."""
    try:
        return msgspec.convert(api.call("history.query", scope="node", **arguments), History, str_keys=True)
    except AdminError as error:
        if error.code is ErrorCode.UNKNOWN_METRIC:
            return None
        raise


def _points(history: History) -> Points:
    return {Key(one.scope, one.name, one.metric): one.points for one in history.series}


def explained(api: FleetClient, filling: Filling) -> Filling:
    """Return a node's disk or memory with what grows in it. Raises what `FleetClient.call` raises."""
    if filling.trend is None:
        return filling
    window_s = filling.trend.window_s
    history = _query(api, metrics=(filling.kind, PART), since_s=window_s, step_s=window_s // PART_STEPS)
    return replace(filling, grows=what_grows(filling, _points(history))) if history else filling


def read_volumes(api: FleetClient) -> Sequence[VolumeView]:
    """Return the volumes with their present use. Raises what `FleetClient.call` raises."""
    return msgspec.convert(api.call("volume.list"), VolumeListing).volumes


def read_fillings(api: FleetClient) -> list[Filling]:
    """Return every disk, memory and volume, those that are full first at the start. Raises what `FleetClient.call` raises."""
    found = [explained(api, each) for each in node_fillings(TrendHistory().of_nodes(api))]
    if volumes := read_volumes(api):
        found += volume_fillings(TrendHistory().of_volumes(api, volumes), volumes)
    return sorted(found, key=lambda each: each.trend.until_s if each.trend else float("inf"))
