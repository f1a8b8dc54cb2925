"""Estimate the level, the rise and the noise of a load from its recent measures.

Loads are counted in replicas. Two straight lines are fitted by least squares in which old measures
fade. The slow line is the estimate, since it averages more noise away. The fast line replaces it
when the load changes its course, and both begin anew when the load jumps.
"""

import math

from attrs import frozen

FAST_S, SLOW_S = 60.0, 400.0
"""The ages at which measures have faded to 1/e. The noise fades like the slow line."""

YOUNG_S = 20.0
"""For this long after a jump, nothing is expected of the load."""

MAX_NOISE = 0.2
"""The largest relative deviation that counts as noise. It bounds the spare replicas."""

JUMP_SHARE, JUMP_DEVIATIONS = 0.1, 4.0
"""A measure is a jump if it misses the fast line by this share, and by this many deviations."""

TURN_DEVIATIONS = 2.0
"""The load has changed its course if the lines are this many deviations apart."""

NOISE_S = 28.0
"""Measures within this time share their noise, so they are no separate evidence of a slope."""


@frozen(kw_only=True)
class Line:
    """The weighted sums of a fit. Each measure weighs as much as the time that it covers."""

    mean: float
    weight_s: float = 1.0
    mean_age_s: float = 0.0
    time_squares: float = 0.0
    products: float = 0.0

    def after(self, load: float, passed_s: float, fade_s: float) -> Line:
        """Return the line with one more measure, by Welford's update."""
        kept = math.exp(-passed_s / fade_s)
        weight_s, age_s = kept * self.weight_s, self.mean_age_s + passed_s
        share = passed_s / (weight_s + passed_s)
        return Line(
            mean=self.mean + share * (load - self.mean),
            weight_s=weight_s + passed_s,
            mean_age_s=(1 - share) * age_s,
            time_squares=kept * self.time_squares + weight_s * share * age_s**2,
            products=kept * self.products + weight_s * share * age_s * (load - self.mean),
        )

    def read(self, noise: float) -> tuple[float, float]:
        """Return the present level and the slope per second. The slope shrinks by as much as the
        noise could explain."""
        chance = NOISE_S * (noise * max(1.0, self.mean)) ** 2 * self.time_squares
        if self.products**2 <= chance:
            return self.mean, 0.0
        slope = self.products / self.time_squares * (1 - chance / self.products**2)
        return self.mean + slope * self.mean_age_s, slope


@frozen(kw_only=True)
class Trend:
    """The course of one load."""

    at_ms: int
    since_ms: int
    """The last jump."""
    fast: Line
    slow: Line
    noise: float = 0.0
    """The standard deviation of the measures from the fast line, as a share of the load."""

    @classmethod
    def begun(cls, load: float, now_ms: int, noise: float = 0.0) -> Trend:
        """Return the trend of a single measure."""
        line = Line(mean=load)
        return cls(at_ms=now_ms, since_ms=now_ms, fast=line, slow=line, noise=noise)

    def after(self, load: float, now_ms: int) -> Trend:
        """Return the trend with one more measure."""
        passed_s = (now_ms - self.at_ms) / 1_000
        if passed_s <= 0:
            return self
        level, slope = self.fast.read(self.noise)
        expected = level + slope * passed_s
        miss = abs(load - expected) / max(1.0, expected)
        jump = max(JUMP_SHARE, JUMP_DEVIATIONS * self.noise)
        kept = math.exp(-passed_s / SLOW_S)
        noise = min(MAX_NOISE, math.sqrt(kept * self.noise**2 + (1 - kept) * min(miss, jump) ** 2))
        if miss > jump:
            return Trend.begun(load, now_ms, noise)
        fast, slow = (
            self.fast.after(load, passed_s, FAST_S),
            self.slow.after(load, passed_s, SLOW_S),
        )
        level = fast.read(noise)[0]
        if abs(slow.read(noise)[0] - level) > TURN_DEVIATIONS * noise * max(1.0, level):
            slow = fast
        return Trend(at_ms=now_ms, since_ms=self.since_ms, fast=fast, slow=slow, noise=noise)

    @property
    def is_young(self) -> bool:
        """Return whether there are too few measures since the last jump for an estimate."""
        return self.at_ms - self.since_ms < 1_000 * YOUNG_S

    def ahead(self, seconds: float) -> float:
        """Return the load to expect after that time. A fall is never counted on."""
        level, slope = self.slow.read(self.noise)
        return max(0.0, level + max(0.0, slope) * seconds)
