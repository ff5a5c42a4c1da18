"""The life cycles per second of a comparison as bars, in SVG. Pure."""

from __future__ import annotations

from bench.peers.tables import by_rate
from bench.report.markdown import Row

# Pixels.
_WIDTH, _LINE = 720, 26
_BARS_AT, _BAR_MAX = 220, 420


def picture(row: Row) -> str:
    loads = row["life_cycles"]
    fastest = max(one["rate"] for figures in loads.values() for one in figures.values())
    parts, y = [], 0
    for size, figures in loads.items():
        y += _LINE + 8
        title = f"Life cycles per second: {size} bytes, three nodes, {row['machine']}"
        parts.append(f'<text x="12" y="{y}" font-weight="bold">{title}</text>')
        for name, one in by_rate(figures):
            y += _LINE
            width = round(_BAR_MAX * one["rate"] / fastest)
            colour = "#1f6feb" if name.startswith("taskq") else "#8c959f"
            parts += [
                f'<text x="{_BARS_AT - 8}" y="{y}" text-anchor="end">{name}</text>',
                f'<rect x="{_BARS_AT}" y="{y - 14}" width="{width}" height="18" fill="{colour}"/>',
                f'<text x="{_BARS_AT + width + 8}" y="{y}">{one["rate"]:,.0f}</text>',
            ]
    opening = (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{_WIDTH}" height="{y + _LINE}"'
        ' font-family="sans-serif" font-size="14">'
    )
    return "\n".join(
        [opening, '<rect width="100%" height="100%" fill="#fff"/>', *parts, "</svg>\n"]
    )
