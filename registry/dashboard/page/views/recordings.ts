// The flight recorder view: the periods in which an edge was red, and one period's recorded
// requests (by `id`, or the newest for `edge`).

import type { FailedCallView, RecordingPage } from "#agent/api/operator/page-views.ts";
import { type EdgeView, INGRESS_NODE_ID } from "#agent/api/session/edges.ts";
import type { RecordingSummary, RecordingsPage } from "#agent/api/session/recordings.ts";
import { addressOf, link } from "#registry/dashboard/page/ui/address.ts";
import {
  facts,
  gapNotes,
  note,
  reuseIfEqual,
  timeCell,
  twoLines,
} from "#registry/dashboard/page/ui/call-parts.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { msText, timeText } from "#registry/dashboard/page/ui/format.ts";
import { stateLabel } from "#registry/dashboard/page/ui/parts.ts";
import { Table } from "#registry/dashboard/page/ui/table.ts";
import { loadedView, type ViewKind } from "#registry/dashboard/page/ui/view.ts";

const REFRESH_MS = 5_000;

export const RECORDINGS: ViewKind = {
  path: "recordings",
  title: "Recordings",
  about: "When an edge turns red, the server keeps its failed and refused calls for a day.",
  open(closed) {
    const [list, calls, head] = [listTable(), callTable(), reuseIfEqual()];
    const show = (page: RecordingsPage | RecordingPage): Child[] =>
      "calls" in page
        ? [head(headOf(page)), page.calls.length > 0 ? calls.show(page.calls) : undefined]
        : [
            page.isFull ? note(FULL) : undefined,
            ...page.missing.map((text) => note(text)),
            list.show(page.recordings),
          ];
    return loadedView({ url, everyMs: REFRESH_MS, show }, closed);
  },
};

/**
 * Links to the edge's newest recording. An edge that has recovered may have one too. A gateway's calls
 * are recorded only under its outbound edges.
 */
export const recordingLink = ({ id, source }: EdgeView): HTMLElement | undefined =>
  source === INGRESS_NODE_ID
    ? undefined
    : link(addressOf("recordings", { edge: id }), "Recorded calls");

const FULL = "Too many edges are red to record them all. Some of them have no recording.";

function url(params: URLSearchParams): string {
  const name = ["id", "edge"].find((one) => params.has(one));
  if (name === undefined) return "/dashboard/recordings";
  return `/dashboard/recording?${name}=${encodeURIComponent(params.get(name) ?? "")}`;
}

const edgeText = ({ source, destination }: RecordingSummary): string =>
  `${source} → ${destination}`;

const stateOf = ({ isOngoing, health }: RecordingSummary): HTMLElement =>
  isOngoing ? stateLabel("recording", health) : stateLabel("ended", "idle");

const listTable = () =>
  new Table<RecordingSummary>({
    caption: "Recordings",
    empty: "No edge was red in the last day, or since the server started.",
    keyOf: ({ id }) => id,
    textOf: (one) => `${edgeText(one)} ${one.problem}`,
    healthOf: ({ health }) => health,
    columns: [
      {
        title: "Edge",
        cell: (one) => link(addressOf("recordings", { id: one.id }), edgeText(one)),
        sortBy: edgeText,
      },
      { title: "At its worst", cell: ({ problem }) => problem },
      {
        title: "Began",
        cell: (one) => timeCell(one.startedAtMs),
        sortBy: (one) => one.startedAtMs,
      },
      { title: "Last red", cell: ({ lastRedAtMs }) => timeCell(lastRedAtMs) },
      { title: "State", cell: stateOf },
    ],
  });

function headOf(page: RecordingPage): HTMLElement {
  const { id, problem, protocol, startedAtMs, lastRedAtMs, calls, missingRoles, gaps } = page;
  const isEmpty = calls.length === 0 && missingRoles.length === 0;
  return h(
    "section",
    { class: "subject" },
    h("h2", {}, link(addressOf("recordings", { id }), edgeText(page)), " ", stateOf(page)),
    facts({
      "At its worst": problem,
      "Seen red": `from ${timeText(startedAtMs)} to ${timeText(lastRedAtMs)}`,
      Protocol: protocol.toUpperCase(),
    }),
    ...gapNotes(gaps),
    ...page.missing.map((text) => note(text)),
    missingRoles.length === 0
      ? undefined
      : note(`Some calls are hidden. They need the role ${missingRoles.join(" and ")}.`),
    isEmpty ? note("No call has arrived from the agents yet.") : undefined,
    h(
      "p",
      { class: "notes" },
      "A sample: the first and the last failed calls of up to two hosts at each end. Successful and unfinished calls are not recorded.",
    ),
  );
}

function resultText({ status, grpcStatus, flags, protocol }: FailedCallView): string {
  const code = status === 0 ? (protocol === "http" ? "no response" : "") : `${status}`;
  const parts = [grpcStatus ? `gRPC ${grpcStatus}` : code, flags === "-" ? "" : flags];
  return parts.join(" ").trim() || "refused";
}

const requestText = ({ method, path, protocol }: FailedCallView): string => {
  if (protocol !== "http") return protocol === "tcp" ? "TCP connection" : "UDP flow";
  return method === undefined ? "path not kept" : `${method} ${path ?? ""}`;
};

function resultOf(call: FailedCallView): HTMLElement {
  const { decision, meaning, transportFailure, attempts = 0 } = call;
  const why = [meaning, transportFailure, attempts > 1 && `${attempts} attempts`];
  return twoLines(
    h("strong", { title: call.details }, resultText(call)),
    decision
      ? link(addressOf("refused", { id: decision.id }), decision.reason)
      : why.filter(Boolean).join("; "),
  );
}

function traceOf({ traceId, traceUrl, protocol }: FailedCallView): Child {
  if (traceId === undefined) return protocol === "http" ? "not sampled" : "–";
  if (traceUrl === undefined) return h("span", { class: "mono" }, traceId);
  const attributes = { href: traceUrl, target: "_blank", rel: "noopener noreferrer" };
  return h("a", { ...attributes, class: "whole" }, `Trace ${traceId.slice(0, 7)}`);
}

const callTable = () =>
  new Table<FailedCallView>({
    caption: "Recorded calls",
    empty: "",
    keyOf: ({ id }) => id,
    textOf: (call) =>
      [requestText(call), resultText(call), call.host, call.endpoint, call.requestId].join(" "),
    columns: [
      {
        title: "Call",
        cell: (call) => twoLines(h("span", { class: "mono" }, requestText(call)), call.requestId),
        sortBy: requestText,
      },
      { title: "Result", cell: resultOf, sortBy: resultText },
      { title: "Ended", cell: ({ atMs }) => timeCell(atMs), sortBy: ({ atMs }) => atMs },
      {
        title: "Took",
        isNumeric: true,
        cell: ({ durationMs }) => (durationMs === 0 ? "<1 ms" : msText(durationMs)),
        sortBy: ({ durationMs }) => durationMs,
      },
      {
        title: "Recorded by",
        cell: ({ host, reporter, endpoint }) =>
          twoLines(
            `${reporter === "source" ? "calling" : "called"} host ${host}`,
            endpoint && `to ${endpoint}`,
          ),
        sortBy: ({ host }) => host,
      },
      { title: "Trace", cell: traceOf },
    ],
  });
