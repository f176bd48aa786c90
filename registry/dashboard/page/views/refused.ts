// The view of denied requests: the list for the last hour, and one denial (`id`) with the policy
// edit that would allow it.
import type {
  RefusalPage,
  RefusalRow,
  RefusalsPage,
  RefusedCall,
} from "#agent/api/session/recordings.ts";
import { addressOf, go, link } from "#registry/dashboard/page/ui/address.ts";
import {
  facts,
  gapNotes,
  note,
  reuseIfEqual,
  timeCell,
  twoLines,
} from "#registry/dashboard/page/ui/call-parts.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { timeText } from "#registry/dashboard/page/ui/format.ts";
import { stateLabel, withCode } from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

const REFRESH_MS = 5_000;

export const REFUSED: ViewKind = {
  path: "refused",
  title: "Refused",
  about:
    "Calls that agents refused in the last hour, the reasons, and the policy edit that would allow them.",
  open(closed) {
    const [table, head] = [refusalTable(), reuseIfEqual()];
    const show = (page: RefusalsPage | RefusalPage): Child[] =>
      "rows" in page ? [head(coverageOf(page)), table.show(page.rows)] : [head(detailOf(page))];
    const url = (params: URLSearchParams): string =>
      params.has("id")
        ? `/dashboard/refusal?id=${encodeURIComponent(params.get("id") ?? "")}`
        : "/dashboard/refusals";
    return loadedView({ url, everyMs: REFRESH_MS, controls: finder(), show }, closed);
  },
};

function finder(): HTMLElement {
  const name = "Decision id";
  const input = h("input", { type: "search", "aria-label": name, placeholder: name });
  const button = h("button", { class: "quiet-button" }, "Open");
  const hint = h("span", { class: "notes" }, "from x-ironmesh-decision, or from a log");
  const form = h("form", { class: "tools" }, input, button, hint);
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    go(addressOf("refused", { id: input.value.trim() }));
  });
  return form;
}

type Refusal = Omit<RefusalRow, "role">;

/** The client's name, or its address if it has no identity. */
function callerText({ client, call }: Refusal): string {
  if (client !== undefined) return client;
  return call?.fromAddress ? `${call.fromAddress} (no identity)` : "no identity";
}

const targetText = ({ workload, call }: Refusal): string =>
  `${workload ?? (call?.toAddress || "no workload")}${call?.port ? `:${call.port}` : ""}`;

export const callText = ({ method, path }: RefusedCall): string =>
  method === undefined ? "connection" : `${method} ${path}`;

export function actionOf({ call, cause, role }: RefusalRow): Child {
  if (call === undefined) return h("span", { class: "notes" }, `Details need the role ${role}`);
  const isPolicy = cause === "authorization" || cause === "peer_authentication";
  return link(addressOf("refused", { id: call.id }), isPolicy ? "How to allow it" : "Details");
}

const refusalTable = () =>
  new Table<RefusalRow>({
    caption: "Refused calls",
    empty: "No responding host refused a call in the last hour.",
    keyOf: (row) =>
      row.call?.id ?? JSON.stringify([row.identity, row.workload, row.service, row.reason]),
    textOf: (row) =>
      [
        callerText(row),
        targetText(row),
        row.service,
        row.reason,
        row.call && callText(row.call),
      ].join(" "),
    columns: [
      { title: "Caller", cell: callerText, sortBy: callerText },
      {
        title: "Called",
        cell: (row) =>
          twoLines(targetText(row), row.call && h("span", { class: "mono" }, callText(row.call))),
        sortBy: targetText,
      },
      { title: "Refused by", cell: (row) => twoLines(row.reason, actionOf(row)) },
      {
        title: "Times",
        isNumeric: true,
        cell: ({ times }) => times.toLocaleString("en"),
        sortBy: ({ times }) => times,
      },
      { title: "Last", cell: (row) => timeCell(row.lastAtMs), sortBy: (row) => row.lastAtMs },
    ],
  });

function coverageOf({ hosts, hostsResponded, gaps, isCut, missing }: RefusalsPage): HTMLElement {
  const cut = isCut ? " The list is truncated to the newest calls of each caller and reason." : "";
  const text = `${hostsResponded} of ${hosts} hosts answered.${cut}`;
  return h(
    "div",
    { class: "subject" },
    hostsResponded < hosts ? note(text) : h("p", { class: "notes" }, text),
    ...gapNotes(gaps),
    ...missing.map((one) => note(one)),
  );
}

function detailOf(page: RefusalPage): HTMLElement {
  const { call, identity, service, reason, times, lastAtMs, now, edits, notes } = page;
  const state = now?.isAdmitted
    ? stateLabel("admitted now", "ok")
    : stateLabel("refused", "degraded");
  return h(
    "section",
    { class: "subject" },
    h("h2", {}, `${callerText(page)} → ${targetText(page)} `, state),
    facts({
      Call: h("span", { class: "mono" }, callText(call)),
      Caller: `${identity ?? "no verified identity"}${call.fromAddress && `, from ${call.fromAddress}`}`,
      Service: service,
      "Refused by": reason,
      When: `${times > 1 ? `${times} times, last ` : ""}${timeText(lastAtMs)}, on host ${call.host}`,
      Now: now?.reason,
      "Clause by clause": h("code", {}, `meshctl explain ${call.id}`),
    }),
    edits.length === 0 ? undefined : h("h2", {}, "How to allow it"),
    edits.length === 0
      ? undefined
      : h(
          "p",
          { class: "notes" },
          "The caller chose this request. Allow it only if you expect it.",
        ),
    ...edits.map(editOf),
    ...notes.map((text) => h("p", { class: "notes" }, ...withCode(`Note: ${text}.`))),
  );
}

function editOf({ kind, name, edit, path, yaml, widens }: RefusalPage["edits"][number]) {
  const verb = edit === "add" ? "add to" : "set";
  return h(
    "div",
    { class: "admit" },
    edit === "create"
      ? h("p", {}, "Apply this resource:")
      : h("p", {}, `In ${kind} `, h("strong", {}, name), `, ${verb} `, h("code", {}, path), ":"),
    h("pre", { class: "mono", tabindex: 0 }, yaml),
    widens === undefined ? undefined : note(`This also admits ${widens}.`),
  );
}
