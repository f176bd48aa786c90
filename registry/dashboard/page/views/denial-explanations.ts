// Shows on demand what refused an edge's calls, from the agents' records of those calls.

import type { EdgeView } from "#agent/api/session/edges.ts";
import type { RefusalsPage } from "#agent/api/session/recordings.ts";
import { addressOf, currentAddress, link } from "#registry/dashboard/page/ui/address.ts";
import { actionButton, type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { timeText } from "#registry/dashboard/page/ui/format.ts";
import { get } from "#registry/dashboard/page/ui/server.ts";
import { windowOf } from "#registry/dashboard/page/ui/time-window.ts";
import { actionOf, callText } from "./refused.ts";

const ROWS_MAX = 3;
/** A window ends with the last whole minute that all agents have reported. */
const WINDOW_LAG_SECONDS = 70;

export class DenialExplanations {
  /** The last result by edge id, because a table makes its cells again at each push. */
  readonly #results = new Map<string, RefusalsPage | string>();

  /** Returns a button that fetches the reasons, and the last ones. Undefined: the edge has no denials. */
  show(edge: EdgeView): HTMLElement | undefined {
    const { id, explain: ends, mtls } = edge;
    if (ends === undefined) return undefined;
    const reasons = h("span", { class: "notes", role: "status" });
    const draw = (): void =>
      reasons.replaceChildren(
        ...linesOf(this.#results.get(id), edge).map((line) => h("span", {}, ...line)),
      );
    const load = async (): Promise<void> => {
      this.#results.set(
        id,
        await get(`/dashboard/refusals?${new URLSearchParams({ ...ends, mtls })}`),
      );
      draw();
    };
    draw();
    const button = actionButton({ class: "link" }, () => void load(), "Why refused?");
    return h("span", { class: "why" }, button, reasons);
  }
}

function linesOf(page: RefusalsPage | string | undefined, { isToPods }: EdgeView): Child[][] {
  if (typeof page !== "object") return page === undefined ? [] : [[page]];
  const sinceMs = page.atMs - (windowOf(currentAddress().params) + WINDOW_LAG_SECONDS) * 1_000;
  const rows = page.rows.filter(({ lastAtMs }) => lastAtMs >= sinceMs);
  const lines = rows
    .slice(0, ROWS_MAX)
    .map((row): Child[] => [
      row.call && h("code", {}, `${callText(row.call)} `),
      `${row.reason}; last at ${timeText(row.lastAtMs)}. `,
      actionOf(row),
    ]);
  const isPartial = page.isCut || page.hostsResponded < page.hosts;
  const refuser = isToPods ? "the cluster's policies or the app" : "the app itself";
  if (rows.length === 0)
    lines.push([
      isPartial
        ? "No record was found, but some are missing."
        : `No agent has a record of these calls, so ${refuser} may have refused them.`,
    ]);
  if (isPartial || rows.length > ROWS_MAX)
    lines.push([link(addressOf("refused"), "All refused calls")]);
  return lines;
}
