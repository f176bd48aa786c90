// A mesh whose host a serves Gateways. Clients without an agent are on host c, apps on b.
import { ADDRESS, ADDRESS6 } from "#test/support/hosts/hosts.ts";
import { Mesh } from "./mesh.ts";
import { UID } from "./ports.ts";

export const GATEWAY_WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: edge, labels: { istio: ingressgateway } }
spec: { hosts: [a], serviceAccount: edge, process: { agent: true } }
---
`;

export async function gatewayMesh(): Promise<Mesh> {
  const mesh = await Mesh.up();
  await mesh.meshctl("host", "grant", "add", "a", "default/edge");
  return mesh;
}

/**
 * Runs curl from host c against the gateway, regardless of the URL's host. Returns the body, a
 * space and the status. `args` are further curl options.
 */
export async function curlGateway(
  mesh: Mesh,
  url: string,
  ...args: readonly string[]
): Promise<string> {
  const address = args.includes("-6") ? `[${ADDRESS6.a}]` : ADDRESS.a;
  const way = ["--connect-to", `::${address}:`, "-s", "-m", "5", "-w", " %{http_code}"];
  const command = ["curl", ...way, ...args, url];
  return (await mesh.hosts.run("c", command, { uid: UID.outside })).stdout;
}
