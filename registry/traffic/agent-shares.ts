// Keeps each workload's share of its agent's time, from the hosts' last reports.
import * as z from "zod";
import type { EdgeReport } from "#agent/api/messages/edge-report.ts";
import {
  AGENT_SHARES_MAX,
  type AgentShare,
  type AgentSharesView,
  EDGE_REPORT_INTERVAL_MS,
} from "#agent/api/session/edges.ts";
import type { Clock } from "#agent/base/clock.ts";
import type { MeshIndex } from "#registry/model/mesh-index.ts";
import type { OtherServers } from "#registry/peers/other-servers.ts";
import { runsWorkload } from "./edge-admission.ts";

/** An idle agent sends no report. */
const REPORT_VALID_MS = 2 * EDGE_REPORT_INTERVAL_MS;

const name = z.string().max(253);
export const agentSharesQuery = z.strictObject({ namespace: name.optional() });
type Query = z.infer<typeof agentSharesQuery>;

const shareList = z
  .array(
    z.object({
      host: name,
      namespace: name,
      workload: name,
      threads: z.number().min(0),
      share: z.number().min(0).max(1),
    }),
  )
  .max(AGENT_SHARES_MAX);

const busiest = (rows: AgentShare[]): AgentShare[] =>
  rows.sort((a, b) => b.threads - a.threads).slice(0, AGENT_SHARES_MAX);

export class AgentShares {
  readonly #deps: { readonly clock: Clock; readonly others: OtherServers };
  /** Oldest first. */
  readonly #byHost = new Map<string, { readonly atMs: number; readonly rows: AgentShare[] }>();

  constructor(deps: { readonly clock: Clock; readonly others: OtherServers }) {
    this.#deps = deps;
  }

  /** Ignores the workloads that the host does not run. */
  onReport(host: string, { busy, overMs }: EdgeReport, facts: MeshIndex): void {
    const own = new Map(
      busy?.workloads
        .filter((one) => runsWorkload(host, one, facts))
        .map((one) => [`${one.namespace}/${one.workload}`, one]),
    );
    const rows = [...own.values()].map(({ namespace, workload, ms }) => ({
      host,
      namespace,
      workload,
      threads: ms / overMs,
      share: ms / Math.max(1, ms, busy?.ms ?? 0),
    }));
    this.#expire();
    this.#byHost.delete(host);
    this.#byHost.set(host, { atMs: this.#deps.clock.wallMs(), rows });
  }

  #expire(): void {
    const nowMs = this.#deps.clock.wallMs();
    for (const [host, { atMs }] of this.#byHost) {
      if (nowMs - atMs <= REPORT_VALID_MS) return;
      this.#byHost.delete(host);
    }
  }

  /** The rows of this server's agents. A namespace selects the hosts on which it has a row. */
  own({ namespace }: Query): AgentShare[] {
    this.#expire();
    const isSelected = (row: AgentShare) => namespace === undefined || row.namespace === namespace;
    return busiest(
      [...this.#byHost.values()].flatMap(({ rows }) => (rows.some(isSelected) ? rows : [])),
    );
  }

  /** Never rejects. */
  async read(query: Query): Promise<AgentSharesView> {
    const { shares, missing } = await this.#deps.others.query({
      topic: "agent-shares",
      body: query,
      schema: shareList,
    });
    const all = [...this.own(query), ...shares.flatMap(({ share }) => share)];
    // A host that has just moved has rows at two servers.
    const rows = new Map(all.map((row) => [`${row.host} ${row.namespace}/${row.workload}`, row]));
    return { rows: busiest([...rows.values()]), missing };
  }
}
