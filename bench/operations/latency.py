"""Measures the p99 latency of a publish at fixed offered rates, and draws docs/images/latency.svg."""

import json
import math
import os
import statistics
from pathlib import Path

from beside_redis import output_of

RATES = [1_000, 3_000, 10_000, 30_000, 60_000, 100_000, 150_000, 200_000, 250_000, 300_000]
CONNECTIONS = {1: "#1f6feb", 64: "#bc4c00"}
ROUNDS = 3
SECONDS = 2
# A rate is sustained if this share of it is confirmed.
SUSTAINED = 0.98
CHART = Path("docs/images/latency.svg")
LEFT, RIGHT, TOP, BOTTOM = 60, 600, 40, 300


def p99_ms(connections: int, rate: int) -> float:
    """The latency on a new node, or infinity if it falls behind."""
    command = [os.environ["MORTARMQ_BINARY"], "bench", "--json", "--no-floors", "--phase=publish"]
    command += [f"--seconds={SECONDS}", f"--producers={connections}", f"--rate={rate}", "--outstanding=1024"]
    row = json.loads(output_of(command))
    return float(row["p99_us"]) / 1000 if row["per_s"] >= SUSTAINED * rate else math.inf


def measure(connections: int) -> dict[int, float]:
    curve = {}
    for rate in RATES:
        latency = statistics.median(p99_ms(connections, rate) for _ in range(ROUNDS))
        print(f"{connections} connections, {rate:,} messages/s: {latency:.1f} ms", flush=True)
        if latency == math.inf:
            break
        curve[rate] = latency
    return curve


def text(x: int, y: int, content: str, anchor: str = "middle", color: str = "#1f2328") -> str:
    return f'<text x="{x}" y="{y}" text-anchor="{anchor}" fill="{color}">{content}</text>'


def draw(curves: dict[int, dict[int, float]]) -> str:
    """A line chart with two logarithmic axes."""
    decades = [math.log10(latency) for curve in curves.values() for latency in curve.values()]
    lowest = math.floor(min(decades))
    highest = math.floor(max(decades)) + 1

    def x(rate: int) -> int:
        return round(LEFT + (RIGHT - LEFT) * math.log(rate / RATES[0], RATES[-1] / RATES[0]))

    def y(latency: float) -> int:
        return round(BOTTOM - (BOTTOM - TOP) * (math.log10(latency) - lowest) / (highest - lowest))

    parts = [
        '<svg xmlns="http://www.w3.org/2000/svg" width="640" height="356" font-family="sans-serif" font-size="13">',
        '<rect width="640" height="356" fill="white"/>',
        text(LEFT, TOP - 16, "p99 latency of a durable publish, in ms", "start"),
        text((LEFT + RIGHT) // 2, BOTTOM + 42, "Offered messages per second"),
    ]
    for tick in [step * 10.0**decade for decade in range(lowest, highest + 1) for step in (1, 3)][:-1]:
        parts.append(f'<path d="M{LEFT} {y(tick)}H{RIGHT}" stroke="#d1d9e0"/>')
        parts.append(text(LEFT - 8, y(tick) + 4, f"{tick:g}", "end"))
    parts += [text(x(rate), BOTTOM + 20, f"{rate:,}") for rate in RATES if str(rate).rstrip("0") in ("1", "3")]

    for row, (connections, curve) in enumerate(curves.items(), start=1):
        color = CONNECTIONS[connections]
        points = " ".join(f"{x(rate)},{y(latency)}" for rate, latency in curve.items())
        parts.append(f'<polyline points="{points}" fill="none" stroke="{color}" stroke-width="2"/>')
        parts += [f'<circle cx="{x(rate)}" cy="{y(ms)}" r="3" fill="{color}"/>' for rate, ms in curve.items()]
        parts.append(text(LEFT + 12, TOP + 16 * row, f"Connections: {connections}", "start", color))
    return "\n".join([*parts, "</svg>\n"])


if __name__ == "__main__":
    CHART.write_text(draw({connections: measure(connections) for connections in CONNECTIONS}))
