// Tests a Sidecar with captureMode NONE, with real agents. Only the selected workload's programs
// reach the service at a local port.

import { beforeAll, describe, expect, test } from "bun:test";
import type { Mesh } from "#test/e2e/support/mesh.ts";
import { UID } from "#test/e2e/support/ports.ts";
import { sharedMesh } from "#test/e2e/support/shared-mesh.ts";
import { canRun, eventually } from "#test/support/hosts/hosts.ts";

const can = await canRun("services at a port of the host");
let mesh: Mesh;

beforeAll(async () => {
  if (can) mesh = await sharedMesh();
});

const sidecar = (mode: string): string => `
apiVersion: networking.istio.io/v1
kind: Sidecar
metadata: { name: client }
spec:
  workloadSelector: { labels: { app: client } }
  egress:
    - { port: { number: 80, protocol: HTTP }, captureMode: ${mode}, hosts: [./web] }
    - { hosts: ["*/*"] }
`;

describe.skipIf(!can)("captureMode NONE", () => {
  const isServed = async (uid: number): Promise<boolean> => {
    const curl = ["curl", "-s", "-m", "5", "-o", "/dev/null", "-w", "%{http_code}"];
    const { stdout } = await mesh.hosts.run("a", [...curl, "http://127.0.0.1/size/1"], { uid });
    return stdout === "200";
  };

  test("serves the service on a local port, only to the workload and only while the Sidecar has that mode", async () => {
    expect(await isServed(UID.client)).toBe(false);
    await mesh.apply(sidecar("NONE"));
    await eventually("the client is served", () => isServed(UID.client));
    expect(await isServed(UID.unmanaged)).toBe(false);
    await mesh.apply(sidecar("IPTABLES"));
    await eventually("the client is no longer served", async () => !(await isServed(UID.client)));
  });
});
