// Tests with real agents that a gap in a port's protection is closed, or at least reported.
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { untilText } from "#test/e2e/support/platforms.ts";
import { BACKEND, UID } from "#test/e2e/support/ports.ts";
import { ADDRESS, canRun } from "#test/support/hosts/hosts.ts";

const can = await canRun("gaps in protection");
let mesh: Mesh;

const WORKLOAD = `
apiVersion: ironmesh.dev/v1
kind: Workload
metadata: { name: backend, labels: { app: backend } }
spec:
  hosts: [b]
  serviceAccount: backend
  process: { uid: ${UID.backend} }
  services: [{ name: web, ports: [{ port: 80, targetPort: ${BACKEND.http}, protocol: TCP }] }]`;

const login = (excludedPort: number) => `
apiVersion: ironmesh.dev/v1
kind: OIDCAuthentication
metadata: { name: backend }
spec:
  selector: { matchLabels: { app: backend } }
  to: [{ operation: { notPorts: ["${excludedPort}"] } }]
  issuer: http://127.0.0.1:1
  clientId: a
  credentialName: a`;

describe.skipIf(!can)("gaps in protection", () => {
  beforeAll(async () => {
    mesh = await Mesh.up();
    await mesh.apply(WORKLOAD);
  });
  afterAll(() => mesh?.down());

  test("status names an address that no other machine reaches, and no verified one", async () => {
    await mesh.hosts.run("b", ["ip", "addr", "add", "10.79.1.77/24", "dev", "eth0"], { uid: 0 });
    await mesh.hosts.run("b", ["ip", "addr", "add", "10.99.0.1/32", "dev", "lo"], { uid: 0 });
    const notice = "host b: the config server has not verified 10.99.0.1, so";
    await untilText(notice, () => mesh.meshctl("status"));
    expect((await mesh.operate("status")).stderr).toBe("");
  });

  test("a login closes a TCP port, unless it excludes that port", async () => {
    const statusOfCall = async () => (await mesh.curl(`http://${ADDRESS.b}:${BACKEND.http}/`)).code;
    await mesh.apply(login(BACKEND.http));
    expect(await statusOfCall()).toBe("200");
    await mesh.apply(login(BACKEND.echo));
    await expect(statusOfCall()).rejects.toThrow("reset by peer");
  });
});
