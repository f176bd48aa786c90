// A table of edges: the graph's equivalent, and a service's callers and upstreams.
import type { EdgeView, GraphView, NodeView } from "#agent/api/session/edges.ts";
import { link } from "#registry/dashboard/page/ui/address.ts";
import { type Child, h } from "#registry/dashboard/page/ui/dom.ts";
import { figureColumns } from "#registry/dashboard/page/ui/figures.ts";
import {
  edgeLabel,
  HEALTH_ORDER,
  MTLS_LABELS,
  nameOf,
} from "#registry/dashboard/page/ui/format.ts";
import { lockIcon } from "#registry/dashboard/page/ui/lock.ts";
import { nodeAddress, stateLabel } from "#registry/dashboard/page/ui/parts.ts";
import { type Column, Table, type TableShape } from "#registry/dashboard/page/ui/table.ts";
import { DenialExplanations } from "./denial-explanations.ts";
import { recordingLink } from "./recordings.ts";

export interface EdgeTableShape extends Pick<TableShape<EdgeView>, "caption" | "empty" | "prefix"> {
  /** The title of each end's column. */
  readonly ends: { readonly source?: string; readonly destination?: string };
}

export class EdgeTable {
  readonly element: HTMLElement;
  readonly #table: Table<EdgeView>;
  readonly #denials = new DenialExplanations();
  #nodes = new Map<string, NodeView>();

  constructor({ ends, ...shape }: EdgeTableShape) {
    this.#table = new Table<EdgeView>({
      ...shape,
      columns: [
        ...(["source", "destination"] as const).flatMap((end) => this.#end(end, ends[end])),
        {
          title: "Health",
          cell: (edge) => this.#health(edge),
          sortBy: ({ health }) => HEALTH_ORDER[health],
        },
        { title: "Protocol", cell: protocolCell, sortBy: ({ mtls }) => MTLS_LABELS[mtls] },
        ...figureColumns<EdgeView>(["Rate", "Success", "Refused", "p95"], ({ figures }) => figures),
      ],
      keyOf: ({ id }) => id,
      healthOf: ({ health }) => health,
    });
    this.element = this.#table.element;
    this.element.classList.add("edges");
  }

  show({ nodes }: GraphView, edges: readonly EdgeView[]): void {
    this.#nodes = new Map(nodes.map((node) => [node.id, node]));
    this.#table.show(edges.toSorted(byHealthThenId));
  }

  #end(end: "source" | "destination", title: string | undefined): Column<EdgeView>[] {
    const name = (edge: EdgeView): string => {
      const node = this.#nodes.get(edge[end]);
      return node === undefined ? edge[end] : nameOf(node);
    };
    const cell = (edge: EdgeView): Child => link(nodeAddress(edge[end]), name(edge));
    return title === undefined ? [] : [{ title, cell, sortBy: name }];
  }

  #health(edge: EdgeView): Child {
    const { problem, health, figures } = edge;
    // The flight recorder has no calls of an edge that is only slow, or whose clients wait.
    const hasErrors = (figures.successRatio ?? 1) < 1 || Boolean(figures.refusedRatio);
    return h(
      "span",
      { class: "edge-health" },
      stateLabel(edgeLabel(edge), health),
      problem && h("span", { class: "problem" }, problem),
      problem && hasErrors ? recordingLink(edge) : undefined,
      this.#denials.show(edge),
    );
  }
}

function protocolCell({ protocol, mtls }: EdgeView): Child {
  const icon = lockIcon();
  icon.show(mtls);
  return h(
    "span",
    { class: "whole", title: MTLS_LABELS[mtls] },
    icon.element,
    ` ${protocol.toUpperCase()}`,
  );
}

/** Rates do not count, so that rows do not swap at every push. */
const byHealthThenId = (a: EdgeView, b: EdgeView): number =>
  HEALTH_ORDER[a.health] - HEALTH_ORDER[b.health] || (a.id < b.id ? -1 : 1);
