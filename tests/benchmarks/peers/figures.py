"""Takes figures in alternating rounds, and formats them."""

from __future__ import annotations

import math
import statistics
from collections.abc import Callable, Iterable, Mapping, Sequence


def alternate[T](rounds: int, measurements: Mapping[str, Callable[[], T]]) -> dict[str, list[T]]:
    """Takes each measurement once in each round. Every second round has the reverse order."""
    results: dict[str, list[T]] = {name: [] for name in measurements}
    order = list(measurements)
    for _ in range(rounds):
        for name in order:
            results[name].append(measurements[name]())
        order.reverse()
    return results


def number(value: float, digits: int = 2) -> str:
    """Rounds to significant digits."""
    decimals = digits - 1 - math.floor(math.log10(float(f"{value:.{digits}g}") or 1))
    return f"{round(value, decimals):,.{max(decimals, 0)}f}"


def median(values: Iterable[float], digits: int = 2) -> str:
    return number(statistics.median(values), digits)


def ratio(dividends: Sequence[float], divisors: Sequence[float]) -> str:
    """Formats the ratio of the medians, which the page shows next to it, and the range of the ratios per round."""
    ratios = [one / other for one, other in zip(dividends, divisors, strict=True)]
    of_medians = statistics.median(dividends) / statistics.median(divisors)
    decimals = 2 if of_medians < 10 else 0
    return f"**{of_medians:.{decimals}f}** ({min(ratios):.{decimals}f} to {max(ratios):.{decimals}f})"


def row(*cells: object) -> str:
    """Prints a row of a table, to show the progress, and returns it."""
    text = f"| {' | '.join(map(str, cells))} |"
    print(text, flush=True)
    return text
