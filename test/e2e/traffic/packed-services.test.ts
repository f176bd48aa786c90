// Tests a mesh so large that agents keep its services packed: real requests, the kernel's
// sets, and starts without a server.

import { afterAll, beforeAll, expect, setDefaultTimeout } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { PACKED_FROM_SERVICES } from "#agent/control/config/version-compiler.ts";
import { Mesh } from "#test/e2e/support/mesh.ts";
import { BACKEND } from "#test/e2e/support/ports.ts";
import { testIf } from "#test/support/base/test-if.ts";
import { ADDRESS, canRun, eventually } from "#test/support/hosts/hosts.ts";

setDefaultTimeout(240_000);
const can = await canRun("packed services");
const test = testIf(can);
let mesh: Mesh;

const entry = (name: string, address: string): string => `
apiVersion: networking.istio.io/v1
kind: ServiceEntry
metadata: { name: ${name} }
spec:
  hosts: [${name}.test]
  addresses: [${address}]
  resolution: STATIC
  ports: [{ number: 80, name: http, protocol: HTTP }]
  endpoints: [{ address: ${ADDRESS.c} }]
---
apiVersion: networking.istio.io/v1
kind: VirtualService
metadata: { name: ${name} }
spec:
  hosts: [${name}.test]
  http: [{ directResponse: { status: 200, body: { string: "${name} at ${address}" } } }]
---`;

const stored = (name: string): string => `${mesh.stateOf("agent-a")}/snapshot/${name}`;
const bodyOf = async (url: string): Promise<string> => (await mesh.curl(url)).body;
const kernelIsAsPlanned = async (): Promise<void> =>
  expect(await mesh.redirect("a", "status")).toMatchObject({ code: 0 });

beforeAll(async () => {
  if (!can) return;
  mesh = await Mesh.up();
  await mesh.hosts.run("a", ["ip", "route", "add", "198.18.0.0/15", "via", ADDRESS.c], { uid: 0 });
  const many = Array.from({ length: PACKED_FROM_SERVICES }, (_, i) =>
    entry(`many-${i}`, `198.18.0.${i + 1}`),
  );
  await mesh.apply(many.join("").slice(0, -3));
  await eventually("a packed snapshot", () =>
    readFileSync(stored("compiled.json"), "utf8").includes('"packed":'),
  );
});
afterAll(() => mesh?.down());

test("first requests to packed services work by endpoint address with mTLS, by name, and by a ServiceEntry's address", async () => {
  expect((await mesh.curl(`http://${ADDRESS.b}:${BACKEND.http}/direct`)).code).toBe("200");
  const { downstream_peer_identity: caller } = await mesh.accessOf("b", "/direct");
  expect(caller).toEndWith("/ns/default/sa/client");
  expect((await mesh.curl("http://web/")).code).toBe("200");
  expect(await bodyOf("http://many-1.test/")).toBe("many-1 at 198.18.0.2");
  expect(await bodyOf("http://198.18.0.3/")).toBe("many-2 at 198.18.0.3");
  expect(await mesh.endpointsAt("a")).toContain("many-99.test");
});

test("a small change reaches the kernel's sets and is appended on disk", async () => {
  await mesh.apply(entry("many-3", "198.18.1.1").slice(0, -3));
  expect(await bodyOf("http://198.18.1.1/")).toBe("many-3 at 198.18.1.1");
  await eventually("the appended change", () => existsSync(stored("changes.log")));
  await kernelIsAsPlanned();
});

test("without a server, unused services are served after a crash and after an upgrade", async () => {
  await Promise.all([mesh.kill("server"), mesh.kill("a")]);
  mesh.startAgent("a");
  await mesh.untilServing("a");
  expect(await bodyOf("http://many-3.test/")).toBe("many-3 at 198.18.1.1");
  expect(await mesh.upgrade("a")).toMatchObject({ code: 0 });
  expect((await mesh.untilServing("a")).snapshotFrom).toBe("disk");
  expect(await bodyOf("http://many-50.test/")).toBe("many-50 at 198.18.0.51");
  expect((await mesh.curl("http://limited/")).code).toBe("200");
  await kernelIsAsPlanned();
});
