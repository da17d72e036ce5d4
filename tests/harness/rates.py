"""The report of a benchmark that measures several variants in each round."""

import statistics
from collections.abc import Mapping, Sequence


def print_ratios(rates: Mapping[str, Sequence[float]], baseline: str, digits: int) -> None:
    """Prints each variant's mean rate, and its mean ratio to the baseline of the same round with the standard error."""
    for name, own in rates.items():
        ratios = [rate / base for rate, base in zip(own, rates[baseline], strict=True)]
        mean, error = statistics.mean(ratios), statistics.stdev(ratios) / len(ratios) ** 0.5
        print(f"{name:9} {statistics.mean(own):9,.0f} messages/s  ratio {mean:.{digits}f} ± {error:.{digits}f}")
