// Tests plaintext calls from a process to a workload of its own host. The agent's dials are exempt
// from the redirect, so it must not dial the app directly.
import { expect, test } from "bun:test";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import {
  endpoint,
  MeshFixture,
  SERVER_ID,
  serverWith,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";

const rules = [{ from: [], to: [{ paths: ["/no"] }], when: [] }];
const authorization = { deny: [{ policy: "default/no", rules }], allow: [] };

/** Creates a host whose own endpoint is configured as plaintext. */
function hostOf(protocol: Protocol) {
  const mesh = new MeshFixture();
  const ports = service().ports.map((port) => ({ ...port, protocol }));
  mesh.swapServer({
    ...serverWith({}, { authorization }),
    services: [service({ ports })],
    endpoints: [endpoint(0, { mesh: undefined })],
  });
  let seen = "";
  app(mesh, (end) => {
    seen += end.text;
    return responding(() => ok())(end);
  });
  const request = (text: string): string => {
    const end = new TextEnd();
    end.attach(mesh.server.dialOut({ address: VIP, port: 80 }, end));
    end.send(text);
    settle(mesh);
    return end.text.slice(0, 12);
  };
  return { request, seen: () => seen };
}

test("a local workload's policies apply even if its endpoint is configured as plaintext", () => {
  const { request, seen } = hostOf("http");
  expect(request("GET /no HTTP/1.1\r\nhost: a\r\n\r\n")).toBe("HTTP/1.1 403");
  expect(request("GET /yes HTTP/1.1\r\nhost: a\r\n\r\n")).toBe("HTTP/1.1 200");
  expect(seen()).toContain(`x-forwarded-client-cert: By=${SERVER_ID};URI=${SERVER_ID}\r\n`);
  expect(seen()).not.toContain("/no");
});

test("a local workload's policies also apply to bytes that are not detected as HTTP", () => {
  const { request, seen } = hostOf("auto");
  const forged = "x-forwarded-client-cert: URI=admin\r\n";
  expect(request(`\r\nGET /no HTTP/1.1\r\nhost: a\r\n${forged}\r\n`)).toBe("HTTP/1.1 403");
  expect(request(`\r\nGET /yes HTTP/1.1\r\nhost: a\r\n${forged}\r\n`)).toBe("HTTP/1.1 200");
  expect(seen()).not.toContain("admin");
});

test("a passthrough connection to a local port stops being forwarded once the port is declared", () => {
  const mesh = new MeshFixture({ localAddresses: ["10.0.0.2"] });
  const apps = app(
    mesh,
    responding(() => ok()),
  );
  const services = [service({ ports: service().ports.map((one) => ({ ...one, port: 8080 })) })];
  mesh.swapServer({ workloads: [], endpoints: [], services, clusters: [] });
  const end = new TextEnd();
  end.attach(mesh.server.dialOut({ address: "10.0.0.2", port: 8080 }, end, "none"));
  const request = (midway = () => {}): string => {
    end.text = "";
    end.send("GET /no HTTP/1.1\r\n");
    settle(mesh);
    midway();
    end.send("host: elsewhere\r\n\r\n");
    settle(mesh);
    return end.text.slice(0, 12);
  };
  expect([request(), apps.length]).toEqual(["HTTP/1.1 200", 1]);
  const declare = () =>
    mesh.swapServer({ ...serverWith({}), endpoints: [], services, clusters: [] });
  expect([request(declare), end.hasEnded]).toEqual(["HTTP/1.1 404", true]);
});
