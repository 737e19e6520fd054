"""Whether a series keeps growing: its Theil-Sen line, which a few outliers do not move."""

from itertools import combinations
from statistics import median

from lnsim.metrics.recorder import TimeSeries

MIN_POINTS = 5
MAX_POINTS = 400  # every pair has a slope, so a longer series is thinned


def second_half(series: TimeSeries) -> TimeSeries:
    """The second half by time, in which a bounded series has already levelled off."""
    middle_s = (series.times[0] + series.times[-1]) / 2
    first = next(index for index, at_s in enumerate(series.times) if at_s >= middle_s)
    return TimeSeries(series.times[first:], series.values[first:])


def line(series: TimeSeries) -> tuple[float, float] | None:
    """The fitted values at the first and at the last time; None for too few points."""
    points = list(zip(series.times, series.values, strict=True))[:: 1 + len(series.times) // MAX_POINTS]
    slopes = [(y2 - y1) / (x2 - x1) for (x1, y1), (x2, y2) in combinations(points, 2) if x2 != x1]
    if len(points) < MIN_POINTS or not slopes:
        return None
    slope = median(slopes)
    offset = median(y - slope * x for x, y in points)
    return offset + slope * series.times[0], offset + slope * series.times[-1]
