"""The picture: bars for the main figures, as an SVG for light and dark pages."""

from collections.abc import Iterator
from html import escape

from bench.columns import CPU, DRAIN, cell, queues, ranking
from bench.results import Results
from bench.system import Kind, Store, System

#: What is drawn, if it was measured, on each store.
_PANELS = {DRAIN: "more is better", CPU: "less is better"}
_WIDTH, _LABELS, _VALUES, _LINE, _BAR = 720, 150, 110, 22, 14
_STYLE = """
svg { font: 13px system-ui, sans-serif; background: #fff }
text { fill: #1f2933 } .unit { fill: #616e7c } .bar { fill: #9aa5b1 } .dibs { fill: #0b7285 }
.title { font-weight: 600 }
@media (prefers-color-scheme: dark) {
  svg { background: #131416 } text { fill: #e4e7eb } .unit { fill: #9aa5b1 }
  .bar { fill: #616e7c } .dibs { fill: #3bc9db }
}
"""


def svg(results: Results) -> str:
    """Return the picture. Bars begin at 0 and end at the median; each panel has its own scale."""
    body: list[str] = []
    y = 24
    for title, better in _PANELS.items():
        for store in Store:
            if bars := ranking(results, title, queues(results, store)):
                body.append(f'<text class="title" x="8" y="{y}">{store.value}: {title}, {better}</text>')
                body += _bars(results, title, bars, y)
                y += 14 + _LINE * (len(bars) + 1)
    size = f'viewBox="0 0 {_WIDTH} {y}" width="{_WIDTH}" height="{y}"'
    head = f'<svg xmlns="http://www.w3.org/2000/svg" {size} role="img">'
    return "\n".join([head, f"<style>{_STYLE}</style>", *body, "</svg>", ""])


def _bars(results: Results, title: str, bars: list[tuple[System, float]], y: int) -> Iterator[str]:
    longest = max(value for _, value in bars) or 1.0
    for line, (system, value) in enumerate(bars, start=1):
        top = y + line * _LINE
        width = max(round(value / longest * (_WIDTH - _LABELS - _VALUES)), 1)
        yield f'<text x="{_LABELS - 8}" y="{top}" text-anchor="end">{escape(system.name)}</text>'
        yield (
            f'<rect class="{"bar" if system.kind is Kind.PEER else "dibs"}" x="{_LABELS}" y="{top - _BAR + 3}" '
            f'width="{width}" height="{_BAR}" rx="2"/>'
        )
        yield f'<text class="unit" x="{_LABELS + width + 6}" y="{top}">{cell(results, title, system)}</text>'
