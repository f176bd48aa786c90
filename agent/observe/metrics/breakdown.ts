// Counts outbound traffic by endpoint and by route, for `meshctl stat` and the dashboard
// (docs/design/telemetry.md). Istio's metrics have neither label. These series reach the config
// server in edge reports, and no metrics export has them.

import { LOCAL_REPLY } from "#agent/api/session/breakdown.ts";
import { type Dimension, LATENCY_BOUNDS } from "#agent/api/session/edges.ts";
import {
  DENIED_BY_PEER_FLAG,
  NORMAL_END_FLAGS,
  type Outcome,
} from "#agent/contracts/health/call-outcome.ts";
import {
  BREAKDOWN_SERIES,
  type Counter,
  type Histogram,
  type SeriesLabels,
  type SeriesTable,
} from "./series.ts";

const FAILED_DIAL_FLAGS = ["UF", "UH", "UO"];

export const CONNECTION_OUTCOMES = ["opened", "broken", "failedDials", "resets"] as const;
export type ConnectionOutcome = (typeof CONNECTION_OUTCOMES)[number];

/** Undefined for a normal end, and for a denial, which the destination's agent counts. */
export function closeOutcomeOf(flags: string): ConnectionOutcome | undefined {
  if (NORMAL_END_FLAGS.includes(flags) || flags === DENIED_BY_PEER_FLAG) return undefined;
  return FAILED_DIAL_FLAGS.includes(flags) ? "failedDials" : "broken";
}

type Histograms = Partial<Record<Outcome, Histogram>>;

/** The series of one endpoint, and of the routes that lead to it. Each is registered at its first use. */
export class Breakdown {
  readonly #table: SeriesTable;
  readonly #service: string;
  readonly #endpoint: string | undefined;
  readonly #attempts: Histograms = {};
  readonly #routes = new Map<string, Histograms>();
  readonly #connections: Partial<Record<ConnectionOutcome, Counter>> = {};
  #responses: Histogram | undefined;

  /** `endpoint` is undefined for the requests that reached none. */
  constructor(table: SeriesTable, service: string, endpoint: string | undefined) {
    this.#table = table;
    this.#service = service;
    this.#endpoint = endpoint;
  }

  countAttempt(outcome: Outcome, durationMs: number): void {
    if (this.#endpoint === undefined) return;
    this.#attempts[outcome] ??= this.#histogram("endpoint", this.#endpoint, outcome);
    this.#attempts[outcome].observe(durationMs);
  }

  countRoute(route: string | undefined, outcome: Outcome, durationMs: number): void {
    const name = route ?? LOCAL_REPLY;
    let histograms = this.#routes.get(name);
    if (histograms === undefined) {
      histograms = {};
      this.#routes.set(name, histograms);
    }
    histograms[outcome] ??= this.#histogram("route", name, outcome);
    histograms[outcome].observe(durationMs);
  }

  /** Counts a response on a TCP connection. */
  countResponse(durationMs: number): void {
    if (this.#endpoint === undefined) return;
    this.#responses ??= this.#histogram("endpoint", this.#endpoint, "response");
    this.#responses.observe(durationMs);
  }

  countConnection(outcome: ConnectionOutcome): void {
    if (this.#endpoint === undefined) return;
    this.#connections[outcome] ??= this.#table.counter(
      `${BREAKDOWN_SERIES}_connections`,
      this.#labels("endpoint", this.#endpoint, outcome),
    );
    this.#connections[outcome].add();
  }

  #histogram(by: Dimension, name: string, outcome: Outcome | "response"): Histogram {
    return this.#table.histogram(BREAKDOWN_SERIES, this.#labels(by, name, outcome), LATENCY_BOUNDS);
  }

  #labels(by: Dimension, name: string, outcome: string): SeriesLabels {
    return { reporter: "source", destination_service: this.#service, by, name, outcome };
  }
}
