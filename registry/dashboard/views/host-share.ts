// Exchanges host status between config servers. Each server contributes the facts that only the
// server with a host's session has (docs/design/config-server.md).

import * as z from "zod";
import { hostReport } from "#agent/api/messages/host-report.ts";
import { err, ok } from "#agent/base/result.ts";
import { AGENTS_WITHIN_MS, fitting, type OtherServers } from "#registry/peers/other-servers.ts";
import {
  connectedHost,
  connectedHosts,
  type HostStatusDeps,
} from "#registry/push/host-statuses.ts";
import { missingIn } from "#registry/push/mesh-sessions.ts";
import { hostName, SHARED_HOSTS_MAX } from "#registry/traffic/traffic-share.ts";
import type { AgentReports, Reported } from "./agent-reports.ts";

const ERROR_CHARS_MAX = 1_024;

const sharedHost = connectedHost.extend({
  /** A string is the reason why there is no report. */
  report: z.union([hostReport, z.string().max(ERROR_CHARS_MAX)]),
});
const hostShare = z.object({
  hosts: z.array(sharedHost).max(SHARED_HOSTS_MAX),
  isCut: z.boolean(),
});
export const hostsQuery = z.strictObject({ only: hostName.optional() });

export interface MeshReports {
  /** The reports of hosts connected to this server, or to another server that responded. */
  readonly reports: ReadonlyMap<string, Reported>;
  readonly remote: ReadonlyMap<string, z.infer<typeof sharedHost>>;
  readonly missing: readonly string[];
}

/**
 * Collects host reports from all servers. A host may have two sessions for a few seconds after a
 * move. Then this server's own wins, or else the newest.
 */
export async function meshReports(
  deps: { readonly reports: Pick<AgentReports, "read">; readonly others: OtherServers },
  only?: string,
): Promise<MeshReports> {
  const [own, { shares, missing }] = await Promise.all([
    deps.reports.read(only),
    deps.others.query({ topic: "hosts", body: { only }, schema: hostShare }),
  ]);
  const hosts = shares
    .flatMap(({ share }) => share.hosts)
    .filter(({ name }) => !own.has(name))
    .sort((a, b) => a.sinceMs - b.sinceMs);
  const reports = new Map(own);
  for (const { name, report } of hosts)
    reports.set(name, typeof report === "string" ? err(report) : ok(report));
  return {
    reports,
    remote: new Map(hosts.map((one) => [one.name, one])),
    missing: missingIn({ shares, missing }),
  };
}

export async function hostShareOf(
  deps: HostStatusDeps & { readonly reports: Pick<AgentReports, "read"> },
  only: string | undefined,
  omitsPeers: boolean,
) {
  const reports = await deps.reports.read(only, AGENTS_WITHIN_MS);
  const all = connectedHosts(deps.hub.latest?.position.epoch ?? 0, deps, omitsPeers).flatMap(
    (host) => {
      const reported = reports.get(host.name);
      if (reported === undefined) return [];
      return {
        ...host,
        report: reported.ok ? reported.value : reported.error.slice(0, ERROR_CHARS_MAX),
      };
    },
  );
  const hosts = fitting(all);
  return { hosts, isCut: hosts.length < all.length };
}
