// A process calls a workload of its own host, and resources say plaintext: the agent's own dials are exempt from the redirect, so it must not
// dial the app itself.
import { expect, test } from "bun:test";
import { TextEnd } from "../../../../test/support/base/text-stream.ts";
import { app, ok, responding, settle } from "../../../../test/support/http/http-conversation.ts";
import {
  endpoint,
  MeshFixture,
  SERVER_ID,
  serverWith,
  service,
  VIP,
} from "../../../../test/support/mesh/mesh-fixture.ts";
import type { Protocol } from "../../../policy/local-workload.ts";

const rules = [{ from: [], to: [{ paths: ["/no"] }], when: [] }];
const authorization = { deny: [{ policy: "default/no", rules }], allow: [] };

/** Its endpoint is said to be called in plaintext. */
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

test("a workload of this host is called by its policies, whatever a DestinationRule or ServiceEntry says", () => {
  const { request, seen } = hostOf("http");
  expect(request("GET /no HTTP/1.1\r\nhost: a\r\n\r\n")).toBe("HTTP/1.1 403");
  expect(request("GET /yes HTTP/1.1\r\nhost: a\r\n\r\n")).toBe("HTTP/1.1 200");
  expect(seen()).toContain(`x-forwarded-client-cert: By=${SERVER_ID};URI=${SERVER_ID}\r\n`);
  expect(seen()).not.toContain("/no");
});

test("bytes that do not begin with HTTP reach it by its policies too", () => {
  const { request, seen } = hostOf("auto");
  const forged = "x-forwarded-client-cert: URI=admin\r\n";
  expect(request(`\r\nGET /no HTTP/1.1\r\nhost: a\r\n${forged}\r\n`)).toBe("HTTP/1.1 403");
  expect(request(`\r\nGET /yes HTTP/1.1\r\nhost: a\r\n${forged}\r\n`)).toBe("HTTP/1.1 200");
  expect(seen()).not.toContain("admin");
});

test("a connection that passed through to a port of this host asks nothing more there once the port is declared", () => {
  const mesh = new MeshFixture({ localAddresses: ["10.0.0.2"] });
  const apps = app(
    mesh,
    responding(() => ok()),
  );
  const services = [service({ ports: service().ports.map((one) => ({ ...one, port: 8080 })) })];
  mesh.swapServer({ workloads: [], endpoints: [], services, clusters: [] });
  const end = new TextEnd();
  end.attach(mesh.server.dialOut({ address: "10.0.0.2", port: 8080 }, end, "none"));
  const request = (): string => {
    end.text = "";
    end.send("GET /no HTTP/1.1\r\nhost: elsewhere\r\n\r\n");
    settle(mesh);
    return end.text.slice(0, 12);
  };
  expect([request(), apps.length]).toEqual(["HTTP/1.1 200", 1]);
  mesh.swapServer({ ...serverWith({}), endpoints: [], services, clusters: [] });
  expect(request()).toBe("HTTP/1.1 404");
});
