// Compares the messages that apps and clients received with the cells of test/routes. The README.md
// of the tables describes the cell format.
import type { Seen } from "./route-host.ts";

/** Describes the mismatch. Undefined if everything matches. */
export function wrongIn(
  cells: { readonly apps: string; readonly client: string },
  seen: { readonly apps: readonly Seen[]; readonly client: Seen | undefined },
): string | undefined {
  const wanted = cells.apps === "-" ? [] : cells.apps.split(" and ");
  const left = [...seen.apps];
  const missing = wanted.filter((one) => {
    const at = left.findIndex((request) => matchesCell(one, request));
    if (at >= 0) left.splice(at, 1);
    return at < 0;
  });
  if (missing.length > 0 || left.length > 0)
    return `apps got ${seen.apps.map(textOf).join(" and ") || "nothing"}`;
  const isClientRight =
    seen.client === undefined ? cells.client === "nothing" : matchesCell(cells.client, seen.client);
  return isClientRight
    ? undefined
    : `the client got ${seen.client ? textOf(seen.client) : "nothing"}`;
}

/** An app's name may omit its version: `reviews GET /` matches either version. */
function matchesCell(cell: string, { what, fields, body, afterMs, port }: Seen): boolean {
  const [line = "", ...parts] = cell.split(/\s*;\s+/);
  const [name = "", ...rest] = line.split(" ");
  const [seenName = "", ...seenRest] = what.split(" ");
  if (rest.join(" ") !== seenRest.join(" ")) return false;
  if (name !== seenName && !seenName.startsWith(`${name}-`)) return false;
  return parts.every((part) => {
    if (part.startsWith("no ")) return !fields.has(part.slice(3));
    const colon = part.indexOf(": ");
    const [field, value] = [part.slice(0, colon), part.slice(colon + 2)];
    if (field === "body") return body === value;
    if (field === "port") return value === String(port);
    if (field === "after") return Math.abs(afterMs - Number(value.replace(" ms", ""))) <= 100;
    return fields.get(field)?.join(" + ") === value;
  });
}

const textOf = ({ what, fields, body, afterMs, port }: Seen): string =>
  [
    what,
    ...[...fields].map(([name, values]) => `${name}: ${values.join(" + ")}`),
    `body: ${body}`,
    `after: ${afterMs} ms`,
    ...(port === undefined ? [] : [`port: ${port}`]),
  ].join("; ");
