// Tests requests and connections in flight to a host that gossip marks down.
import { expect, test } from "bun:test";
import { HEALTH_GENERATION_SLOT, HOSTS_DOWN_SLOT } from "#agent/base/slots.ts";
import type { Cluster } from "#agent/policy/clusters.ts";
import type { Protocol } from "#agent/policy/local-workload.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, dial, GET, ok, responding, settle } from "#test/support/http/http-conversation.ts";
import { cluster, endpoint, MeshFixture, service, VIP } from "#test/support/mesh/mesh-fixture.ts";

const SILENT = "10.0.0.9";
const HEALTH = [500, 501];

/** Endpoint 0 is the server's. Endpoint 1 accepts data and never responds. */
function mesh(
  protocol: Protocol = "http",
  hostsUp: readonly number[] = [0, 1],
  more: Partial<Cluster> = {},
): MeshFixture {
  const made = new MeshFixture();
  const ports = service().ports.map((port) => ({ ...port, protocol }));
  made.swapClient({
    services: [service({ ports })],
    clusters: [cluster({ endpoints: hostsUp, ...more })],
    endpoints: [0, 1].map((i) => {
      const plain = endpoint(i, i === 0 ? {} : { address: SILENT, id: `${SILENT}:8080` });
      return { ...plain, host: `vm-${i}`, slots: { ...plain.slots, hostHealth: HEALTH[i] } };
    }),
  });
  app(
    made,
    responding(() => ok()),
  );
  return made;
}

function markDown(made: MeshFixture, at: number): void {
  const { slots, plane } = made.client;
  slots.write(HEALTH[at] as number, 1);
  slots.add(HOSTS_DOWN_SLOT, 1);
  slots.add(HEALTH_GENERATION_SLOT, 1);
  plane.hostsChanged();
}

/** Sends two requests, so that one of them goes to endpoint 1. */
function sendTwo(made: MeshFixture, request = GET): TextEnd[] {
  return [1, 2].map(() => {
    const client = dial(made);
    client.send(request);
    return client;
  });
}

test("a dial to a host that goes down is abandoned, and the request is served elsewhere at once", () => {
  const made = mesh();
  made.fabric.silent.add(`${SILENT}:15008`);
  const clients = sendTwo(made);
  settle(made, 100);
  expect(clients.map(({ text }) => text).sort()).toEqual(["", ok()]);
  markDown(made, 1);
  settle(made, 100);
  expect(clients.map(({ text }) => text)).toEqual([ok(), ok()]);
});

test("abandoned dials need no retry budget", () => {
  const made = mesh("http", [0, 1], {
    limits: {
      ...cluster().limits,
      retryBudget: undefined,
      maxRetries: 0,
      isConnectTimeoutSet: true,
    },
  });
  made.fabric.silent.add(`${SILENT}:15008`);
  const clients = sendTwo(made);
  settle(made, 100);
  markDown(made, 1);
  settle(made, 100);
  expect(clients.map(({ text }) => text)).toEqual([ok(), ok()]);
});

test("an idempotent request without a response is retried elsewhere when its host goes down", () => {
  for (const [request, isRetried] of [
    [GET, true],
    ["POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 0\r\n\r\n", false],
  ] as const) {
    const made = mesh();
    made.fabric.host(SILENT).listenMesh(15008, {
      accept: (stream) => new TextEnd().attach(stream),
      identityOf: () => "spiffe://mesh/ns/default/sa/server",
    });
    const clients = sendTwo(made, request);
    settle(made, 100);
    expect(clients.filter(({ text }) => text === "")).toHaveLength(1);
    markDown(made, 1);
    settle(made, 100);
    expect(clients.filter(({ text }) => text === "")).toHaveLength(isRetried ? 0 : 1);
  }
});

test("an opaque connection that is still connecting moves elsewhere, and an established one stays", () => {
  const made = mesh("tcp");
  made.fabric.silent.add(`${SILENT}:15008`);
  const clients = [1, 2].map(() => {
    const end = new TextEnd();
    return end.attach(made.client.dialOut({ address: VIP, port: 80 }, end));
  });
  for (const client of clients) client.send(GET);
  settle(made, 100);
  markDown(made, 1);
  settle(made, 100);
  expect(clients.map(({ text }) => text)).toEqual([ok(), ok()]);
  markDown(made, 0);
  settle(made, 100);
  expect(clients.every(({ closed }) => closed === undefined)).toBe(true);
});

test("the only host is still tried while marked down, and its response clears the mark", () => {
  const made = mesh("http", [0]);
  markDown(made, 0);
  const [client] = sendTwo(made);
  settle(made, 100);
  expect(client?.text).toBe(ok());
  expect(made.client.slots.read(HEALTH[0] as number)).not.toBe(1);
});

test("all requests that are dialling a host move to its new address, including POSTs", () => {
  const made = new MeshFixture();
  app(
    made,
    responding(() => ok()),
  );
  const [there, gone] = [endpoint(0), endpoint(1, { address: SILENT, id: `${SILENT}:8080` })];
  const serve = (endpoints: readonly number[]) =>
    made.swapClient({ clusters: [cluster({ endpoints })], endpoints: [there, gone] });
  made.fabric.silent.add(`${SILENT}:15008`);
  serve([1]);
  const post = "POST / HTTP/1.1\r\nhost: server\r\ncontent-length: 2\r\n\r\nhi";
  const clients = Array.from({ length: 20 }, (_, i) => {
    const client = dial(made);
    client.send(i % 2 === 0 ? GET : post);
    return client;
  });
  settle(made, 100);
  expect(clients.every(({ text }) => text === "")).toBe(true);
  serve([0]);
  settle(made, 100);
  expect(clients.map(({ text }) => text)).toEqual(clients.map(() => ok()));
});

test("a connection that a gateway forwards ends when its destination host goes down", () => {
  for (const endsWithHost of [true, undefined] as const) {
    const made = mesh("tcp", [0], { endsWithHost });
    const client = new TextEnd();
    client.attach(made.client.dialOut({ address: VIP, port: 80 }, client));
    client.send(GET);
    settle(made, 100);
    expect([client.text, client.closed]).toEqual([ok(), undefined]);
    markDown(made, 0);
    settle(made, 100);
    expect([endsWithHost, client.closed !== undefined]).toEqual([
      endsWithHost,
      endsWithHost === true,
    ]);
  }
});
