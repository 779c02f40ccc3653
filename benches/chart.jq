# Draws the ratios of several `bench --json` reports as SVG, on a logarithmic axis. Called by compare.sh.

def x: 680 + 40 * ([-4, log2, 4] | sort[1]) | round;

map(.bars[] | select(.pairs))
| (20 * length + 40) as $height
| "<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 860 \($height)' font-family='sans-serif' font-size='12'>",
  "<rect width='860' height='\($height)' fill='white'/>",
  (0.1, 0.25, 0.5, 1, 2, 4, 10
      | "<path d='M\(x) 22V\($height - 8)' stroke='\(if . == 1 then "#555" else "#ddd" end)'/>",
        "<text x='\(x)' y='16' text-anchor='middle'>\(.)</text>"),
  (to_entries[] | (20 * .key + 36) as $y | .value
      | "<text x='505' y='\($y + 4)' text-anchor='end'>\(.what | @html)</text>",
        (.interval // empty | "<path d='M\(.[0] | x) \($y)H\(.[1] | x)' stroke='#0969da' stroke-width='2'/>"),
        "<circle cx='\(.seen | x)' cy='\($y)' r='3' fill='#0969da'/>"),
  "</svg>"
