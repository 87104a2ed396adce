"""Draws line charts as SVG, two in a row. The horizontal axis is logarithmic, and the vertical one starts at zero."""

import math
from collections.abc import Iterator

# The points of each line, by its name.
Lines = dict[str, dict[float, float]]

COLOURS = ["#0072b2", "#56b4e9", "#009e73", "#e69f00", "#cc3311"]
# The area of one chart's lines, and the room around it.
WIDTH = 340
HEIGHT = 180
MARGIN = 50


def as_svg(panels: dict[str, Lines], ticks: list[float], axis: str) -> str:
    """All panels have the same lines, in the same order."""
    width = WIDTH + 2 * MARGIN
    height = HEIGHT + 2 * MARGIN
    bottom = height * math.ceil(len(panels) / 2)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {2 * width} {bottom + 30}"',
        ' font-family="sans-serif" font-size="13" text-anchor="middle">',
        '<rect width="100%" height="100%" fill="white"/>',
    ]
    for number, (title, lines) in enumerate(panels.items()):
        parts.append(f'<g transform="translate({MARGIN + number % 2 * width} {MARGIN + number // 2 * height})">')
        parts.append(f'<text x="{WIDTH / 2}" y="-16" font-weight="bold">{title}</text>')
        parts.append(f'<text x="{WIDTH / 2}" y="{HEIGHT + 36}">{axis}</text>')
        parts.extend(chart(lines, ticks))
        parts.append("</g>")

    for number, name in enumerate(next(iter(panels.values()))):
        place = f'x="{200 + 120 * number}" y="{bottom + 15}"'
        parts.append(f'<text {place} fill="{COLOURS[number]}" font-weight="bold">&#9679; {name}</text>')
    return "\n".join([*parts, "</svg>\n"])


def chart(lines: Lines, ticks: list[float]) -> Iterator[str]:
    highest = max([1.0, *(value for points in lines.values() for value in points.values())])
    unit = 10 ** math.floor(math.log10(highest / 6))
    step = next(unit * factor for factor in (1, 2, 5, 10) if 6 * unit * factor >= highest)
    steps = math.ceil(highest / step)
    for number in range(steps + 1):
        y = round(HEIGHT * (1 - number / steps))
        yield f'<path d="M0 {y}h{WIDTH}" stroke="#ddd"/>'
        yield f'<text x="-8" y="{y + 4}" text-anchor="end">{number * step:g}</text>'

    places = {tick: round(WIDTH * math.log(tick / ticks[0], ticks[-1] / ticks[0])) for tick in ticks}
    for tick, x in places.items():
        yield f'<text x="{x}" y="{HEIGHT + 18}">{tick:g}</text>'

    for colour, points in zip(COLOURS, lines.values(), strict=True):
        dots = [(places[tick], round(HEIGHT * (1 - points[tick] / (steps * step)))) for tick in sorted(points)]
        path = " ".join(f"{x},{y}" for x, y in dots)
        yield f'<polyline points="{path}" fill="none" stroke="{colour}" stroke-width="2"/>'
        yield "".join(f'<circle cx="{x}" cy="{y}" r="3" fill="{colour}"/>' for x, y in dots)
