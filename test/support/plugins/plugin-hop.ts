// Gives the workload of a Hop some plug-ins.
import type { PluginRuntime } from "#agent/plugin/plugin.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import type { PluginConfig } from "#agent/policy/plugins.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import type { Hop, Way } from "#test/support/http/one-hop.ts";
import type { Host } from "#test/support/mesh/mesh-fixture.ts";

export const pluginConfig = (name: string, changes: Partial<PluginConfig> = {}): PluginConfig => ({
  name: `default/${name}`,
  namespace: "default",
  revision: JSON.stringify(changes),
  phase: "router",
  match: [{ listener: "inbound" }, { listener: "outbound" }, { listener: "gateway" }],
  failStrategy: "close",
  code: { is: "lua", source: "" },
  clusters: {},
  ...changes,
});

/** Returns the host that runs the plug-ins. With two agents, that is the destination. */
export function withPlugins(
  hop: Hop,
  way: Way,
  runtime: PluginRuntime,
  changes: Partial<LocalWorkload>,
): Host {
  const host = way === "inbound" || way === "mesh" ? hop.mesh.server : hop.mesh.client;
  installPlugins(host.plane, runtime);
  changeWorkload(host, changes);
  return host;
}

export function changeWorkload({ plane }: Host, changes: Partial<LocalWorkload>): void {
  const snapshot = plane.view?.snapshot;
  if (snapshot === undefined) throw new Error("the host has no snapshot");
  plane.swap({ ...snapshot, workloads: snapshot.workloads.map((one) => ({ ...one, ...changes })) });
}
