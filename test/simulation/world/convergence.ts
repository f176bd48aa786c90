// In a healed mesh, each host has the stored version, also if no call would show the difference.
import type { MeshStatus } from "#agent/api/operator/operator-api.ts";
import type { World } from "./world.ts";

/** Describes a host that is disconnected, or has not acknowledged the latest version. */
export async function findLaggingHost({ mesh }: World): Promise<string | undefined> {
  const { out, err } = await mesh.meshctl("status -o json");
  if (out === "") return `meshctl status fails: ${err}`;
  const { hosts, version }: MeshStatus = JSON.parse(out);
  const host = hosts.find((one) => !one.isConnected || one.ackedVersion !== version);
  if (host?.isConnected === false) return `${host.name} stays disconnected`;
  return host && `${host.name} stays at version ${host.ackedVersion} of ${version}`;
}
