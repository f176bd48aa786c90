// The requests to an agent's admin socket that only the demo's checks make.
import { ADMIN_PATHS, type AgentCertificate } from "#agent/api/session/admin.ts";
import type { MembersResponse } from "#agent/api/session/gossip.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { adminJson, adminRequest } from "#cli/demo/lab/agents.ts";
import type { DemoHost } from "#cli/demo/parts/layout.ts";

export const agentSnapshot = (host: DemoHost) => adminJson<Snapshot>(host, ADMIN_PATHS.snapshot);
export async function agentCertificates(host: DemoHost): Promise<readonly AgentCertificate[]> {
  return (await adminJson<AgentCertificate[]>(host, ADMIN_PATHS.certificates)) ?? [];
}
/** Makes one of the agent's data threads throw or stall. */
export async function injectThreadFault(
  host: DemoHost,
  thread: number,
  kind: "throw" | "stall",
): Promise<void> {
  const done = await adminRequest(
    host,
    `${ADMIN_PATHS.fault}?thread=${thread}&kind=${kind}`,
    "PUT",
  );
  if (done === undefined)
    throw new Error(`the agent on ${host.name} did not accept the injected thread fault`);
}

export const agentMembers = (host: DemoHost) =>
  adminJson<MembersResponse>(host, ADMIN_PATHS.members);
export const agentMetrics = (host: DemoHost): Promise<string | undefined> =>
  adminRequest(host, ADMIN_PATHS.metrics);
