// The config server's metrics. They use istiod's names where the meaning is the same, so Istio's
// control plane dashboard works.
import { type Family, sumFamilies } from "#agent/observe/metrics/prometheus.ts";
import { type SeriesAnnouncement, SeriesTable } from "#agent/observe/metrics/series.ts";
import type { IssueRefusal } from "#registry/ca/issuer.ts";
import type { PushMeter } from "#registry/push/agent-session.ts";

/** The same histogram buckets as istiod. */
const SECONDS = [0.01, 0.1, 0.5, 1, 3, 5, 10, 20, 30];
const BYTES = [1, 10_000, 1_000_000, 4_000_000, 10_000_000, 40_000_000];
/**
 * Sizes are rounded up, because readers see their sum. An exact size would leak the length of a
 * provider's header, and how well it compresses with a guess.
 */
const SIZE_STEP_BYTES = 1_000;
/** Enough for every route with every status that it returns. */
const CELLS = 4_096;

const HELP = {
  pilot_xds_pushes: "Versions sent to agents.",
  pilot_xds_push_time: "Seconds to sign a version and send it to one agent.",
  pilot_xds_config_size_bytes: "Size of a version as it was sent to one agent.",
  pilot_proxy_convergence_time: "Seconds from a change to its acknowledgement by one agent.",
  pilot_push_triggers: "Versions that this server published.",
  pilot_total_xds_rejects: "Versions that an agent rejected.",
  pilot_total_xds_internal_errors: "Versions that the server failed to sign or send.",
  galley_validation_passed: "Valid requests to apply resources.",
  galley_validation_failed: "Invalid requests to apply resources.",
  citadel_server_csr_count: "Certificate requests.",
  citadel_server_success_cert_issuance_count: "Signed certificate requests.",
  citadel_server_csr_parsing_err_count: "Malformed certificate requests.",
  citadel_server_id_extraction_err_count: "Certificate requests without a SPIFFE ID.",
  ironmesh_server_csr_denied_total:
    "Certificate requests for an identity that the host may not have.",
  ironmesh_server_requests_total: "HTTP requests, by declared route and status.",
} as const;
type Name = keyof typeof HELP;

const REFUSALS: { readonly [refusal in IssueRefusal]?: Name } = {
  csr_not_spiffe: "citadel_server_id_extraction_err_count",
  identity_not_granted: "ironmesh_server_csr_denied_total",
};

export class ServerMeter implements PushMeter {
  readonly #series: SeriesAnnouncement[] = [];
  readonly #table = new SeriesTable({ cells: CELLS }, (one) => this.#series.push(one));
  // Prometheus sees no increase in a series that first appears with a count, so these start at 0.
  readonly #pushes = this.#counter("pilot_xds_pushes", { type: "config" });
  readonly #triggers = this.#counter("pilot_push_triggers", { type: "version" });
  readonly #rejects = this.#counter("pilot_total_xds_rejects", { type: "config" });
  readonly #errors = this.#counter("pilot_total_xds_internal_errors");
  readonly #pushTime = this.#table.histogram("pilot_xds_push_time", {}, SECONDS);
  readonly #size = this.#table.histogram("pilot_xds_config_size_bytes", {}, BYTES);
  readonly #convergence = this.#table.histogram("pilot_proxy_convergence_time", {}, SECONDS);

  constructor() {
    for (const name of Object.keys(HELP) as Name[])
      if (/^(?:galley|citadel)_|_csr_/.test(name)) this.#counter(name);
  }

  #counter(name: Name, labels = {}) {
    return this.#table.counter(name, labels);
  }

  published(): void {
    this.#triggers.add();
  }
  pushed(bytes: number, tookMs: number): void {
    this.#pushes.add();
    this.#size.observe(Math.ceil(bytes / SIZE_STEP_BYTES) * SIZE_STEP_BYTES);
    this.#pushTime.observe(tookMs / 1_000);
  }
  pushFailed(): void {
    this.#errors.add();
  }
  converged(afterMs: number): void {
    this.#convergence.observe(afterMs / 1_000);
  }
  rejected(): void {
    this.#rejects.add();
  }

  certificateRequested(refusal: IssueRefusal | undefined): void {
    this.#counter("citadel_server_csr_count").add();
    if (refusal === undefined) this.#counter("citadel_server_success_cert_issuance_count").add();
    else this.#counter(REFUSALS[refusal] ?? "citadel_server_csr_parsing_err_count").add();
  }

  onResponse(route: string, status: number): void {
    this.#counter("ironmesh_server_requests_total", { route, code: String(status) }).add();
    if (route !== "POST /v1/apply") return;
    if (status === 200) this.#counter("galley_validation_passed").add();
    if (status === 400) this.#counter("galley_validation_failed").add();
  }

  /**
   * istiod's counters lack the `_total` suffix that Prometheus requires for counters, so they are
   * exported as untyped.
   */
  get families(): Family[] {
    return sumFamilies([{ memory: this.#table.memory, series: this.#series }]).map((family) => ({
      ...family,
      help: HELP[family.name as Name],
      type: family.type === "counter" && !family.name.endsWith("_total") ? "untyped" : family.type,
    }));
  }
}
