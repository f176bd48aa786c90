// Tests the calls to which no ALLOW policy applies, against a firewall whose probes can be slow or
// lost. test/e2e/security/host-firewall.test.ts has the real one.
import { expect, test } from "bun:test";
import { HOST_CHANGES_SLOT } from "#agent/base/slots.ts";
import type { HostFirewall } from "#agent/contracts/hosts/firewall-probe.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import {
  app,
  dial,
  GET,
  ok,
  responding,
  sendRequest,
  settle,
} from "#test/support/http/http-conversation.ts";
import { MeshFixture, serverWith, service } from "#test/support/mesh/mesh-fixture.ts";

const ALLOW_ALL = { policy: "default/all", rules: [{ from: [], to: [], when: [] }] };

function setUp(port: Partial<InboundPort> = {}, sharesConnections = true) {
  const host = { isOpen: true, hasRules: true, delayMs: 0, probed: [] as number[] };
  const firewall: HostFirewall = {
    canProbe: () => host.hasRules,
    probe(path) {
      let passesAtMs = Number.POSITIVE_INFINITY;
      return {
        send() {
          host.probed.push(path.port);
          const atMs = mesh.clock.nowMs() + host.delayMs;
          if (host.isOpen && host.hasRules) passesAtMs = Math.min(passesAtMs, atMs);
        },
        hasPassed: () => mesh.clock.nowMs() >= passesAtMs,
        close() {},
      };
    },
  };
  const mesh: MeshFixture = new MeshFixture({ firewall, sharesConnections });
  let version = 1;
  const allow = (policies: readonly (typeof ALLOW_ALL)[]) => {
    const authorization = { deny: [], allow: policies };
    mesh.swapServer({ version: ++version, ...serverWith(port, { authorization }) });
    settle(mesh, 2_000);
  };
  const change = (changes: Partial<typeof host>) => {
    Object.assign(host, changes);
    mesh.server.slots.add(HOST_CHANGES_SLOT, 1);
  };
  if (port.protocol === "tcp")
    mesh.swapClient({
      services: [service({ ports: service().ports.map((one) => ({ ...one, protocol: "tcp" })) })],
    });
  allow([]);
  app(
    mesh,
    responding(() => ok()),
  );
  const status = () => sendRequest(mesh, GET, 5_000).slice(9, 12);
  return { mesh, host, allow, change, status };
}

test.each([true, false])("a call waits for a probe that another CPU delivers", (isShared) => {
  for (const protocol of ["http", "tcp"] as const) {
    const { host, status } = setUp({ protocol }, isShared);
    host.delayMs = 5;
    expect(status()).toBe("200");
  }
});

test("a pooled stream follows the firewall in both directions", () => {
  const { change, status } = setUp();
  expect(status()).toBe("200");
  change({ isOpen: false });
  expect(status()).toBe("403");
  change({ isOpen: true });
  expect(status()).toBe("200");
});

test("requests outlast a reload of the firewall, and a missing guard", () => {
  const { mesh, change, status } = setUp();
  expect(status()).toBe("200");
  change({ isOpen: false });
  mesh.clock.after(900, () => change({ isOpen: true }));
  expect(status()).toBe("200");
  change({ hasRules: false });
  expect(status()).toBe("200");
});

test("a client that was never probed is denied if the guard stays missing", () => {
  const { change, status } = setUp();
  change({ hasRules: false });
  expect(status()).toBe("403");
});

test("steady requests cause one probe in 30 s, and none under an ALLOW policy", () => {
  const { mesh, host, allow } = setUp();
  const send = () => Array.from({ length: 100 }, () => sendRequest(mesh, GET, 250));
  send();
  expect(host.probed).toEqual([8080]);
  allow([ALLOW_ALL]);
  send();
  expect(host.probed).toEqual([8080]);
});

test("an open connection outlasts a closed firewall, but not the policy that admitted it", () => {
  const { mesh, change, allow } = setUp({ protocol: "tcp" });
  const client = dial(mesh);
  client.send(GET);
  settle(mesh);
  change({ isOpen: false });
  allow([]);
  allow([ALLOW_ALL]);
  expect([client.text, client.closed]).toEqual([ok(), undefined]);
  allow([]);
  expect(client.closed).toBeDefined();
});

test.each([
  { appAddress: "127.0.0.1" },
  { defaultEndpoint: { address: "127.0.0.1", port: 8080 } },
  { defaultEndpoint: { address: "unix:///run/app.sock", port: 0 } },
])("an app at %j admits no other host", (port) => {
  expect(sendRequest(setUp(port).mesh)).toMatch(/^HTTP\/1.1 403 .*the app does not listen at/s);
});

test("the firewall decides on the port that the app listens on", () => {
  const { host, change, status } = setUp({ defaultEndpoint: { port: 9090 } });
  change({ isOpen: false });
  expect([status(), host.probed[0]]).toEqual(["403", 9090]);
});
