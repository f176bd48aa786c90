// The side panel for one node: its figures and its incoming and outgoing edges. For a service it
// also shows the stored endpoints, versions, policies and recent changes.

import type { BreakdownView } from "#agent/api/session/breakdown.ts";
import type { EdgeView, GraphView, NodeView, ServiceView } from "#agent/api/session/edges.ts";
import { addressOf, addressWith, link } from "#registry/dashboard/page/ui/address.ts";
import { actionButton, h, setAttribute, setText } from "#registry/dashboard/page/ui/dom.ts";
import {
  agoText,
  bytesText,
  HEALTH_LABELS,
  hasTraffic,
  isQuiet,
  MTLS_LABELS,
  msText,
  nameOf,
  outcomeText,
  rateText,
  refusedText,
  successText,
} from "#registry/dashboard/page/ui/format.ts";
import { changeLink, namedResourceLink } from "#registry/dashboard/page/ui/parts.ts";
import { versionSummary } from "#registry/dashboard/page/views/breakdown.ts";
import { recordingLink } from "#registry/dashboard/page/views/recordings.ts";
import { DenialExplanations } from "./denial-explanations.ts";

export interface DetailEvents {
  onClose(): void;
  onSelect(node: NodeView): void;
}

export const closeButton = ({ onClose }: DetailEvents): HTMLElement =>
  actionButton({ class: "close", "aria-label": "Back to the overview" }, onClose, "✕");

export class Detail {
  readonly element: HTMLElement;
  readonly id: string;
  readonly #events: DetailEvents;
  readonly #state = h("span", { class: "state" });
  readonly #whys = new DenialExplanations();
  readonly #figures = h("dl", { class: "figures" });
  readonly #versions = h("div");
  readonly #calls = h("div", { class: "calls" });
  readonly #stored = h("div", { class: "stored" });
  readonly #close: HTMLElement;

  constructor(node: NodeView, events: DetailEvents) {
    this.id = node.id;
    this.#events = events;
    this.#close = closeButton(events);
    this.element = h(
      "div",
      { class: "detail" },
      h(
        "header",
        {},
        h("div", {}, h("h2", {}, nameOf(node)), h("p", { class: "where" }, whereOf(node))),
        this.#state,
        this.#close,
      ),
      h("p", { class: "actions" }, ...linksOf(node)),
      this.#figures,
      this.#versions,
      this.#calls,
      this.#stored,
    );
    if (node.kind === "service") this.#stored.append(h("p", { class: "notes" }, "Loading…"));
  }

  focus(): void {
    this.#close.focus();
  }

  show(graph: GraphView): void {
    const node = graph.nodes.find(({ id }) => id === this.id);
    if (node === undefined) return;
    setText(this.#state, HEALTH_LABELS[node.health]);
    setAttribute(this.#state, "data-health", node.health);
    this.#figures.replaceChildren(...figuresOf(node));
    const names = new Map(graph.nodes.map((one) => [one.id, one]));
    const incoming = graph.edges.filter(({ destination }) => destination === this.id);
    const outgoing = graph.edges.filter(({ source }) => source === this.id);
    // The list is rebuilt every two seconds, but not while it has the keyboard focus.
    if (this.#calls.contains(document.activeElement)) return;
    this.#calls.replaceChildren(
      ...this.#callList("Called by", incoming, ({ source }) => names.get(source)),
      ...this.#callList("Calls", outgoing, ({ destination }) => names.get(destination)),
    );
  }

  #callList(
    title: string,
    edges: readonly EdgeView[],
    other: (edge: EdgeView) => NodeView | undefined,
  ): HTMLElement[] {
    if (edges.length === 0) return [];
    const items = edges.map((edge) => {
      const node = other(edge);
      const select = () => node && this.#events.onSelect(node);
      const button = actionButton({ class: "link" }, select, node ? nameOf(node) : "?");
      const summary = !hasTraffic(edge)
        ? "no traffic"
        : `${rateText(edge.figures)} · ${outcomeText(edge.figures)} · ${MTLS_LABELS[edge.mtls]}`;
      const problem =
        edge.problem === undefined ? undefined : h("span", { class: "problem" }, edge.problem);
      return h(
        "li",
        { "data-health": edge.health },
        h("span", { class: "row" }, button, summary),
        problem,
        problem && hasErrors(edge) ? recordingLink(edge) : undefined,
        this.#whys.show(edge),
      );
    });
    return [h("h3", {}, title), h("ul", { class: "plain" }, ...items)];
  }

  showVersions(view: BreakdownView): void {
    this.#versions.replaceChildren(...versionSummary(view));
  }

  /** Shows the service's stored data. `undefined`: the service no longer exists. */
  showStored(view: ServiceView | undefined, nowMs: number): void {
    if (view === undefined) {
      this.#stored.replaceChildren(
        h("p", { class: "notes" }, "This service is not declared any more."),
      );
      return;
    }
    this.#stored.replaceChildren(
      h("h3", {}, `Endpoints (${view.endpoints.length})`),
      view.endpoints.length === 0
        ? h("p", { class: "notes" }, "None: no joined host backs it.")
        : endpointTable(view),
      h("h3", {}, "Ports and addresses"),
      h("p", { class: "mono" }, [...view.ports.map(portText), ...view.addresses].join("  ")),
      h("h3", {}, `Policies and routes (${view.policies.length})`),
      h(
        "ul",
        { class: "plain" },
        ...view.policies.map(({ kind, title }) =>
          h(
            "li",
            {},
            h("span", { class: "kind" }, kind),
            h("span", { class: "mono" }, namedResourceLink(kind, title)),
          ),
        ),
      ),
      h("h3", {}, "Last changes"),
      view.changes.length === 0
        ? h("p", { class: "notes" }, "None in the retained audit log.")
        : h(
            "ol",
            { class: "plain changes" },
            ...view.changes.map(({ version, atMs, user, action }) =>
              h(
                "li",
                {},
                h("span", { class: "mono" }, changeLink({ version }, action)),
                h(
                  "span",
                  { class: "notes" },
                  `version ${version}, by ${user}, ${agoText(atMs, nowMs)}`,
                ),
              ),
            ),
          ),
    );
  }
}

/** The flight recorder has no calls of an edge that is only slow. */
const hasErrors = ({ figures }: EdgeView): boolean =>
  figures.successRatio !== 1 || Boolean(figures.refusedRatio);

function linksOf({ id }: NodeView): HTMLElement[] {
  const unfiltered = { open: undefined, filter: undefined, show: undefined };
  const focus = link(addressWith({ ...unfiltered, focus: id }), "Focus");
  const [, service] = /^service\/(.*)/.exec(id) ?? [];
  return service
    ? [focus, link(addressOf("traffic", { service }), "Charts, endpoints and routes")]
    : [focus];
}

const KINDS: Readonly<Record<NodeView["kind"], string>> = {
  service: "service",
  workload: "workload that backs no service",
  host: "processes on this host outside any workload",
  external: "outside the mesh",
};
const whereOf = ({ kind, namespace }: NodeView): string =>
  namespace === "" ? KINDS[kind] : `${KINDS[kind]} in ${namespace}`;

export function figuresOf(of: NodeView | EdgeView): HTMLElement[] {
  const { figures } = of;
  const { requestsPerSecond, p50Ms, p95Ms, p99Ms, connections } = figures;
  const pairs: [string, string][] = [
    ["Rate", isQuiet(figures) && connections === undefined ? "–" : rateText(figures)],
    ["Success", successText(figures)],
    ["Refused", refusedText(figures)],
  ];
  if (p50Ms !== undefined || figures.sentBytesPerSecond === 0)
    pairs.push(["p50", msText(p50Ms)], ["p95", msText(p95Ms)], ["p99", msText(p99Ms)]);
  if (connections !== undefined)
    pairs.push(
      ["Opened", `${connections.opened}`],
      ["Failed", `${connections.failed}`],
      ["Reset", `${connections.reset}`],
    );
  if (requestsPerSecond === 0 && figures.sentBytesPerSecond > 0)
    pairs.push(
      ["Out", `${bytesText(figures.sentBytesPerSecond)}/s`],
      ["In", `${bytesText(figures.receivedBytesPerSecond)}/s`],
    );
  if ("kind" in of && of.kind === "service")
    pairs.push(["Versions", of.versions.join(", ") || "–"]);
  return pairs.map(([name, value]) => h("div", {}, h("dt", {}, name), h("dd", {}, value)));
}

function endpointTable({ endpoints }: ServiceView): HTMLElement {
  const rows = endpoints.map((endpoint) => {
    const { isConnected, identity } = endpoint;
    const state =
      isConnected === undefined ? "no agent" : isConnected ? "connected" : "NOT connected";
    return h(
      "tr",
      { "data-health": isConnected === false ? "failing" : "ok", title: identity },
      h(
        "td",
        {},
        h("span", { class: "mono" }, endpoint.address),
        h("span", { class: "notes" }, endpoint.host),
      ),
      h(
        "td",
        {},
        h("span", {}, endpoint.workload.slice(endpoint.workload.indexOf("/") + 1)),
        h("span", { class: "notes" }, endpoint.version ?? "no version"),
      ),
      h("td", { class: "agent" }, state),
    );
  });
  const head = h(
    "tr",
    {},
    ...["Address, host", "Workload", "Agent"].map((text) => h("th", { scope: "col" }, text)),
  );
  return h("table", { class: "endpoints" }, h("thead", {}, head), h("tbody", {}, ...rows));
}

const portText = ({ port, name, protocol }: ServiceView["ports"][number]): string =>
  [String(port), protocol || "detected", name].filter((text) => text !== "").join("/");
