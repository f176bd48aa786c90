// Tests the failover to another endpoint when a destination's agent cannot reach its app (ADR 99).

import { describe, expect, test } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import type { InboundPort } from "#agent/policy/local-workload.ts";
import type { Snapshot } from "#agent/policy/snapshot.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { FAILOVERS_MAX } from "#agent/resilience/retry.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { enterGateway, GATEWAY } from "#test/support/gateway/gateway-fixture.ts";
import { dial, ok, sendRequest, settle } from "#test/support/http/http-conversation.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  cluster,
  endpoint,
  type FixtureOptions,
  forwardRoute,
  Host,
  MeshFixture,
  serverWith,
  service,
  snapshot,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { changeWorkload, pluginConfig } from "#test/support/plugins/plugin-hop.ts";
import { sandboxRuntime } from "#test/support/plugins/sandbox-runtime.ts";

interface Setup extends FixtureOptions {
  readonly hosts?: number;
  readonly port?: Partial<InboundPort>;
  readonly client?: Partial<Snapshot>;
}

/** A service with one endpoint on each of several hosts. No app listens yet. */
function serviceOn({ hosts: count = 2, port = {}, client = {}, ...given }: Setup = {}) {
  const options = { sharesConnections: true, accessLog: "on", ...given } as const;
  const mesh = new MeshFixture(options);
  const endpoints = Array.from({ length: count }, (_, i) => endpoint(i));
  const hosts = endpoints.map(({ address }) => {
    const host = new Host(mesh.fabric, address, options, mesh.bugs);
    host.listenMesh();
    host.plane.swap(snapshot(address, serverWith({ ...port, appAddress: address })));
    return host;
  });
  mesh.swapClient({
    endpoints,
    clusters: [cluster({ endpoints: [...endpoints.keys()] })],
    services: [service({}, [forwardRoute({ retry: undefined })])],
    ...client,
  });
  const listen = (at: number, accept: (stream: Stream) => void): void =>
    hosts[at]?.network.listen(8080, accept);
  const refusals = (): number[] =>
    hosts.map((host) => host.count("ironmesh_upstream_connect_failures_total"));
  return { mesh, hosts, listen, refusals };
}

const textOf = (bytes: number): string =>
  Array.from({ length: Math.ceil(bytes / 8) }, (_, i) => `${i}`.padStart(8, "."))
    .join("")
    .slice(0, bytes);
const post = (body: string): string =>
  `POST / HTTP/1.1\r\nhost: server\r\ncontent-length: ${body.length}\r\n\r\n${body}`;

/** An app that collects request bodies of `length` bytes. */
const collecting =
  (bodies: string[], length: number, response = ok()) =>
  (stream: Stream): void => {
    new TextEnd().attach(stream).onText = (end) => {
      const at = end.text.indexOf("\r\n\r\n") + 4;
      if (at < 4 || end.text.length < at + length) return;
      bodies.push(end.take().slice(at));
      end.send(response);
    };
  };

const outlier = {
  consecutive5xx: 2,
  consecutiveGatewayErrors: 0,
  intervalMs: 10_000,
  baseEjectionMs: 30_000,
  maxEjectionPercent: 50,
  minHealthPercent: 0,
};

describe("HTTP", () => {
  test.each([0, 3, 65_500, 70_000, 600_000])(
    "a POST of %d bytes reaches the running app exactly once, without a retry policy",
    (bytes) => {
      const { mesh, listen, refusals } = serviceOn({ hosts: 3, network: { splits: true } });
      const [body, bodies] = [textOf(bytes), [] as string[]];
      listen(2, collecting(bodies, bytes));
      for (let i = 0; i < 3; i++) expect(sendRequest(mesh, post(body), 3_000)).toBe(ok());
      expect(bodies.map((one) => one === body)).toEqual([true, true, true]);
      expect(Math.max(...refusals())).toBeGreaterThan(0);
      expect(mesh.client.records().map((one) => one["response_code"])).toEqual([200, 200, 200]);
      expect(mesh.client.count("istio_requests_total")).toBe(3);
    },
  );

  test.each([70_000, 300_000, 1_000_000])(
    "a POST of %d bytes fails over although a plug-in has read its body",
    async (bytes) => {
      const { mesh, hosts, listen, refusals } = serviceOn({ hosts: 3 });
      const code = { is: "lua", source: "function envoy_on_request(h) h:body() end" } as const;
      for (const host of hosts) {
        installPlugins(host.plane, await sandboxRuntime(mesh.clock, []));
        changeWorkload(host, { plugins: [pluginConfig("reader", { code })] });
      }
      const [body, bodies] = [textOf(bytes), [] as string[]];
      listen(2, collecting(bodies, bytes));
      for (let i = 0; i < 3; i++) expect(sendRequest(mesh, post(body), 3_000)).toBe(ok());
      expect(bodies.map((one) => one === body)).toEqual([true, true, true]);
      expect(Math.max(...refusals())).toBeGreaterThan(0);
    },
  );

  test("a retry adds no second 100 Continue", () => {
    const retry = {
      attempts: 1,
      on: [],
      statusCodes: [503],
      backoffBaseMs: 1,
      perTryTimeoutMs: undefined,
    };
    const { mesh, listen } = serviceOn({
      client: { services: [service({}, [forwardRoute({ retry })])] },
    });
    const interim = "HTTP/1.1 100 Continue\r\n\r\n";
    const failed: string[] = [];
    listen(0, collecting(failed, 2, `${interim}HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n`));
    listen(1, collecting([], 2, interim + ok()));
    for (let i = 0; i < 4; i++) expect(sendRequest(mesh, post("hi"), 500)).toBe(interim + ok());
    expect(failed).not.toBeEmpty();
  });

  test("failovers do not use the retry budget", () => {
    const { mesh, listen } = serviceOn({ client: { services: [service()] } });
    listen(1, collecting([], 2));
    const clients = Array.from({ length: 60 }, () => dial(mesh));
    for (const client of clients) client.send(post("hi"));
    settle(mesh);
    expect(new Set(clients.map(({ text }) => text))).toEqual(new Set([ok()]));
    expect(mesh.client.count("ironmesh_retries_refused_total")).toBe(0);
  });

  test("each endpoint is tried once, so its limits count the request once, and the last 503 arrives", () => {
    const { mesh, refusals } = serviceOn({ hosts: 3 });
    expect(sendRequest(mesh, post("hi"))).toStartWith("HTTP/1.1 503 ");
    expect(refusals()).toEqual([1, 1, 1]);
  });

  test("the number of failovers is bounded", () => {
    const { mesh, refusals } = serviceOn({ hosts: FAILOVERS_MAX + 3 });
    expect(sendRequest(mesh, post("hi"), 1_000)).toStartWith("HTTP/1.1 503 ");
    expect(refusals().filter((count) => count === 1)).toHaveLength(FAILOVERS_MAX + 1);
  });

  test("an app's copy of the agent's 503 is not resent, also on a stream that had a failure", () => {
    const { mesh, listen } = serviceOn();
    const agents = sendRequest(mesh, post("hi"));
    const bodies: string[] = [];
    for (const at of [0, 1]) listen(at, collecting(bodies, 2, agents));
    for (let i = 0; i < 4; i++) expect(sendRequest(mesh, post("hi"))).toBe(agents);
    expect(bodies).toHaveLength(4);
  });

  test("a POST whose app dies after reading it is not resent", () => {
    const { mesh, listen } = serviceOn();
    let requests = 0;
    for (const at of [0, 1])
      listen(at, (stream) => {
        new TextEnd().attach(stream).onText = () => {
          requests++;
          stream.reset();
        };
      });
    expect(sendRequest(mesh, post("hi"))).toStartWith("HTTP/1.1 503 ");
    expect(requests).toBe(1);
  });

  test("a host that no longer has the workload is skipped, on pooled and on new streams", () => {
    const { mesh, hosts, listen } = serviceOn();
    const bodies: string[] = [];
    for (const at of [0, 1]) listen(at, collecting(bodies, 2));
    for (let i = 0; i < 2; i++) sendRequest(mesh, post("hi"));
    hosts[0]?.plane.swap(snapshot("10.0.0.2"));
    for (let i = 0; i < 6; i++) expect(sendRequest(mesh, post("hi"))).toBe(ok());
    expect(bodies).toHaveLength(8);
  });

  test("hosts that do not have the workload yet are skipped, without the retry budget", () => {
    const { mesh, hosts, listen } = serviceOn({ hosts: 5, client: { services: [service()] } });
    for (const host of hosts.slice(1)) host.plane.swap(snapshot(host.network.address));
    const bodies: string[] = [];
    listen(0, collecting(bodies, 2));
    const clients = Array.from({ length: 20 }, () => dial(mesh));
    for (const client of clients) client.send(post("hi"));
    settle(mesh, 1_000);
    expect(new Set(clients.map(({ text }) => text))).toEqual(new Set([ok()]));
    expect(bodies).toHaveLength(20);
  });

  test("outlier detection counts an unreachable app", () => {
    const clusters = [cluster({ endpoints: [0, 1], outlier })];
    const { mesh, listen, refusals } = serviceOn({ client: { clusters } });
    listen(1, collecting([], 2));
    for (let i = 0; i < 10; i++) expect(sendRequest(mesh, post("hi"))).toBe(ok());
    expect(refusals()).toEqual([2, 0]);
  });

  test("a gateway fails over too", () => {
    const { mesh, listen, refusals } = serviceOn({ client: GATEWAY });
    listen(1, collecting([], 2));
    for (let i = 0; i < 2; i++) {
      const client = new TextEnd();
      client.attach(enterGateway(mesh.client, client)).send(post("hi"));
      settle(mesh);
      expect(client.text).toStartWith("HTTP/1.1 200 ");
    }
    expect(refusals()[0]).toBeGreaterThan(0);
  });

  test("a gRPC stream that is still open reaches the running HTTP/2 app with its messages", () => {
    const { mesh, listen, refusals } = serviceOn({ port: { wireProtocol: "http2" } });
    const apps: Http2End[] = [];
    listen(1, (stream) => apps.push(new Http2End("server").attach(stream)));
    const client = new Http2End("client");
    client.attach(mesh.client.dialOut({ address: VIP, port: 80 }, client));
    const call = [
      [":method", "POST"],
      [":scheme", "http"],
      [":path", "/pkg.Service/Method"],
      [":authority", "server"],
      ["content-type", "application/grpc"],
    ] as const;
    for (const id of [1, 3]) {
      client.headers(id, call, false);
      client.data(id, `\0\0\0\0\x06first${id}`, false);
    }
    settle(mesh);
    for (const id of [1, 3]) client.data(id, `\0\0\0\0\x05last${id}`, true);
    settle(mesh);
    const messages = apps.flatMap(
      (app) =>
        app
          .take()
          .join()
          .match(/(first|last)\d/g) ?? [],
    );
    expect(messages.toSorted()).toEqual(["first1", "first3", "last1", "last3"]);
    expect(refusals()[0]).toBeGreaterThan(0);
  });
});

describe("TCP", () => {
  const ports = service().ports.map((one) => ({ ...one, protocol: "tcp" as const }));
  const tcp = { port: { protocol: "tcp" }, client: { services: [service({ ports })] } } as const;

  test.each([0, 5, 70_000, 600_000])(
    "%d bytes and a half-close reach the running app exactly once",
    (bytes) => {
      const { mesh, listen, refusals } = serviceOn({ ...tcp, hosts: 5, network: { splits: true } });
      const [text, apps] = [textOf(bytes), [] as TextEnd[]];
      listen(4, (stream) => apps.push(new TextEnd().attach(stream)));
      for (let i = 0; i < 3; i++) {
        const client = dial(mesh);
        client.send(text);
        client.end();
        settle(mesh, 3_000);
        expect([apps.length, apps[i]?.text === text, apps[i]?.hasEnded]).toEqual([
          i + 1,
          true,
          true,
        ]);
        apps[i]?.send("bye");
        apps[i]?.end();
        settle(mesh);
        expect([client.text, client.closed]).toEqual(["bye", { is: "ended" }]);
      }
      expect(Math.max(...refusals())).toBeGreaterThan(0);
      const count = (name: string) => mesh.client.count(`istio_tcp_connections_${name}_total`);
      expect(count("opened")).toBe(count("closed"));
      expect(mesh.client.count("ironmesh_tcp_connections_retried_total")).toBe(count("opened") - 3);
    },
  );

  test("hosts that do not have the workload yet are skipped", () => {
    const { mesh, hosts, listen } = serviceOn({ ...tcp, hosts: FAILOVERS_MAX + 1 });
    for (const host of hosts.slice(1)) host.plane.swap(snapshot(host.network.address));
    listen(0, (stream) => new TextEnd().attach(stream).send("hello"));
    const clients = Array.from({ length: 20 }, () => dial(mesh));
    settle(mesh, 1_000);
    expect(new Set(clients.map(({ text }) => text))).toEqual(new Set(["hello"]));
  });

  test("a connection is reset after each endpoint was tried once", () => {
    const { mesh, refusals } = serviceOn({ ...tcp, hosts: 4 });
    const client = dial(mesh);
    settle(mesh);
    expect(client.closed).toMatchObject({ is: "failed" });
    expect(refusals()).toEqual([1, 1, 1, 1]);
    expect(mesh.client.records()).toMatchObject([{ response_flags: "UF" }]);
  });

  describe("outlier detection", () => {
    const client = { ...tcp.client, clusters: [cluster({ endpoints: [0, 1], outlier })] };

    test("ejects an unreachable app", () => {
      const { mesh, listen, refusals } = serviceOn({ ...tcp, client });
      listen(1, () => {});
      for (let i = 0; i < 10; i++) {
        dial(mesh);
        settle(mesh);
      }
      expect(refusals()).toEqual([2, 0]);
    });

    test.each([
      ["sends a byte", (app: TextEnd) => app.send("hi")],
      ["closes without a byte", (app: TextEnd) => app.end()],
    ])("counts failures anew after the app %s", (_, act) => {
      const { mesh, hosts, listen, refusals } = serviceOn({ ...tcp, client });
      listen(1, () => {});
      const untilDialled = (isDone: () => boolean): void => {
        for (let i = 0; i < 20 && !isDone(); i++) {
          dial(mesh).end();
          settle(mesh);
        }
      };
      const apps: TextEnd[] = [];
      for (let round = 1; round <= 3; round++) {
        hosts[0]?.network.unlisten(8080);
        untilDialled(() => refusals()[0] === round);
        listen(0, (stream) => apps.push(new TextEnd().attach(stream)));
        untilDialled(() => apps.length === round);
        act(apps[round - 1] as TextEnd);
        settle(mesh);
      }
      expect(refusals()[0]).toBe(3);
      expect(mesh.client.count("ironmesh_endpoint_ejections_total")).toBe(0);
    });
  });

  test("the log reports the unreachable app of a service with one endpoint", () => {
    const { mesh } = serviceOn({ ...tcp, hosts: 1 });
    dial(mesh);
    settle(mesh);
    expect(mesh.client.records()).toMatchObject([{ response_flags: "UF" }]);
  });

  test("an HTTP port replies 503 to a client whose agent only relays TCP", () => {
    const { mesh } = serviceOn({ client: tcp.client });
    expect(sendRequest(mesh, post("hi"))).toStartWith("HTTP/1.1 503 ");
  });

  test("a connection that the app accepted and reset is not repeated", () => {
    const { mesh, listen } = serviceOn(tcp);
    let accepted = 0;
    for (const at of [0, 1])
      listen(at, (stream) => {
        accepted++;
        new TextEnd().attach(stream).onText = () => stream.reset();
      });
    const client = dial(mesh);
    client.send("pay");
    settle(mesh);
    expect([accepted, client.closed?.is]).toEqual([1, "failed"]);
  });
});

test.each([
  ["HTTP", "http", {}],
  ["TCP", "tcp", {}],
  ["HTTP without agents", "http", { mesh: undefined }],
] as const)(
  "an ejected app that has restarted takes over from the last other one: %s",
  (_name, protocol, more) => {
    const ports = service().ports.map((port) => ({ ...port, protocol }));
    const client = {
      services: [service({ ports })],
      clusters: [cluster({ endpoints: [0, 1], outlier })],
      endpoints: [endpoint(0, more), endpoint(1, more)],
    };
    const { mesh, hosts, listen } = serviceOn({ port: { protocol }, client });
    for (const running of [1, 0]) {
      const streams: Stream[] = [];
      listen(running, (stream) => {
        streams.push(stream);
        collecting([], 2)(stream);
      });
      for (let i = 0; i < 6; i++) expect(sendRequest(mesh, post("hi"), 500)).toBe(ok());
      expect(mesh.client.count("ironmesh_endpoint_ejections_total")).toBe(1);
      hosts[running]?.network.unlisten(8080);
      for (const stream of streams) stream.close();
      settle(mesh);
    }
  },
);
