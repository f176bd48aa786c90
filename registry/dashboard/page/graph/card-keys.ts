// Keyboard navigation between the graph's cards. Arrow keys along the layout direction move to the
// next rank; the others move within the rank. So every card is reachable.
import type { Point } from "./edge-route.ts";
import type { Layout } from "./layout.ts";

const DIRECTIONS = new Map<string, Point>([
  ["ArrowLeft", { x: -1, y: 0 }],
  ["ArrowRight", { x: 1, y: 0 }],
  ["ArrowUp", { x: 0, y: -1 }],
  ["ArrowDown", { x: 0, y: 1 }],
]);

/**
 * The id of the card that `key` moves to. Undefined: it is no arrow key, or there is no card in
 * that direction.
 */
export function cardTowards(key: string, from: string, layout: Layout): string | undefined {
  const [way, start] = [DIRECTIONS.get(key), layout.nodes.get(from)];
  if (way === undefined || start === undefined) return undefined;
  const staysInRank = (way.x === 0) === (layout.rankdir === "LR");
  const ahead = [...layout.nodes].flatMap(([id, { x, y }]) => {
    const [dx, dy] = [x - start.x, y - start.y];
    const [along, aside] = [dx * way.x + dy * way.y, Math.abs(dx * way.y + dy * way.x)];
    return along < 1 || (staysInRank && aside >= 1) ? [] : { id, along, aside };
  });
  return ahead.sort((a, b) => a.along - b.along || a.aside - b.aside)[0]?.id;
}
