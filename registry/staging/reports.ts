// Holds the latest report of each of this server's agents about each staged change, and gathers those
// of the other servers. Reports are totals, so nothing needs to be stored.
import * as z from "zod";
import { type StageReport, stageReport } from "#agent/api/messages/stage-report.ts";
import { isToCaller } from "#agent/api/staging/stage-report.ts";
import { fitting, type OtherServers, SHARE_DEADLINE_MS } from "#registry/peers/other-servers.ts";
import type { Hub } from "#registry/push/hub.ts";

/** Limit on the retained baselines: of clients, destinations, callers and idle hosts, each. */
const BASELINES_MAX = 128;
const FRESH_MS = 100;
const REASON_CHARS_MAX = 200;

export interface HostReport extends StageReport {
  readonly host: string;
  /** Why the host's agent rejected its latest version. */
  readonly rejection?: string | undefined;
}

export const stageQuery = z.strictObject({ id: z.string().max(64) });
const share = z.array(stageReport.extend({ host: z.string(), rejection: z.string().optional() }));

export interface ReportsDeps {
  readonly hub: Pick<Hub, "latest" | "sessionOf" | "connectedHosts">;
  readonly others: Pick<OtherServers, "query">;
}

/** By host. */
interface Received {
  readonly reports: Map<string, StageReport>;
  /** Includes the hosts whose reports were not retained. */
  readonly senders: Set<string>;
}

export class StageReports {
  readonly #deps: ReportsDeps;
  /** By the id of the change. */
  readonly #received = new Map<string, Received>();

  constructor(deps: ReportsDeps) {
    this.#deps = deps;
  }

  /** `host` is the name from the session's certificate. */
  add(host: string, report: StageReport): void {
    const unit = this.#unitFor(host, report.id);
    if (unit === undefined) return;
    for (const id of this.#received.keys()) if (!this.#change(id)) this.#received.delete(id);
    const { reports, senders } = this.#received.get(unit.id) ?? {
      reports: new Map(),
      senders: new Set(),
    };
    this.#received.set(unit.id, { reports, senders });
    senders.add(host);
    if (unit.stage === "baseline" && !reports.has(host)) {
      const kindOf = ({ edges: [first] }: StageReport) =>
        first && unit.scope && isToCaller(first, unit.scope) ? "caller" : first?.reporter;
      const alike = [...reports.values()].filter((other) => kindOf(other) === kindOf(report));
      if (alike.length >= BASELINES_MAX) return;
    }
    reports.set(host, report);
  }

  /** The reports of this server's agents. An empty one shows that a connected host's is still due. */
  here(id: string): HostReport[] {
    const { reports = [], senders } = this.#received.get(id) ?? {};
    const wanted = [...reports].filter(([host]) => this.#unitFor(host, id));
    const due = this.#deps.hub.connectedHosts.find(
      (host) => !senders?.has(host) && this.#unitFor(host, id)?.stage === "baseline",
    );
    if (due !== undefined) wanted.unshift([due, { type: "stage", id, overMs: {}, edges: [] }]);
    return fitting(
      wanted.map(([host, report]) => {
        const runs = this.#unitFor(host, id)?.phase !== "preparing";
        const reason = runs ? this.#deps.hub.sessionOf(host)?.nack?.reasons[0] : undefined;
        // The text reaches operators' terminals and the audit log.
        const rejection = reason?.slice(0, REASON_CHARS_MAX).replaceAll(/[^ -~]/g, "?");
        return { ...report, host, rejection };
      }),
    );
  }

  /** One report for each host. Of a host that has changed its server, it is the later one. */
  async all(id: string): Promise<HostReport[]> {
    const timing = { deadlineMs: SHARE_DEADLINE_MS, freshMs: FRESH_MS };
    const query = { topic: "stage", body: { id }, schema: share, ...timing };
    const { shares } = await this.#deps.others.query<HostReport[]>(query);
    const ageOf = ({ overMs }: HostReport) => Object.values(overMs).reduce((a, b) => a + b, 0);
    const all = [...shares.flatMap(({ share }) => share), ...this.here(id)];
    all.sort((a, b) => ageOf(a) - ageOf(b));
    return [...new Map(all.map((one) => [one.host, one])).values()];
  }

  /** Undefined: the host need not report on that change. */
  #unitFor(host: string, id: string) {
    const unit = this.#change(id)?.unitFor(host);
    return unit && "stage" in unit && unit.scope !== undefined ? unit : undefined;
  }

  #change(id: string) {
    return this.#deps.hub.latest?.overlay?.changes.find(({ record }) => record.id === id);
  }
}
