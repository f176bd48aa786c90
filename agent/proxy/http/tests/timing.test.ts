// Injects a delay at one place of two agents' data path, and expects it in that phase alone.

import { describe, expect, test } from "bun:test";
import { PHASES, phaseField } from "#agent/base/format/phases.ts";
import type { Stream } from "#agent/base/net/net.ts";
import type { AgentChannel } from "#agent/base/net/stream-capabilities.ts";
import type { Direction } from "#agent/plugin/plugin.ts";
import { DEFAULT_RETRY } from "#agent/policy/default-route.ts";
import { installPlugins } from "#agent/proxy/filters/plugins/filter.ts";
import { RequestTiming } from "#agent/proxy/http/request/request-timing.ts";
import { app, dial, GET, settle } from "#test/support/http/http-conversation.ts";
import { Http2End } from "#test/support/http/http2-end.ts";
import {
  cluster,
  forwardRoute,
  type Host,
  MeshFixture,
  serverWith,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { INERT_AGENT } from "#test/support/network/inert-capabilities.ts";
import { changeWorkload, pluginConfig } from "#test/support/plugins/plugin-hop.ts";

const DELAY_MS = 300;
const PROTOCOLS = ["HTTP/1.1", "HTTP/2", "gRPC"] as const;

interface Reply {
  readonly status?: number;
  readonly headMs?: number;
  readonly bodyMs?: number;
}

/** Only the client's agent has an access log. */
class Path {
  readonly mesh = new MeshFixture({ sharesConnections: true, network: { latencyMs: 0 } });
  /** The app's next replies. Further ones are immediate. */
  readonly replies: Reply[] = [];
  readonly received: string[] = [];
  readonly #isHttp1: boolean;
  readonly #type: readonly [string, string];

  constructor(protocol: (typeof PROTOCOLS)[number]) {
    const { mesh } = this;
    this.#isHttp1 = protocol === "HTTP/1.1";
    this.#type = ["content-type", protocol === "gRPC" ? "application/grpc" : "text/plain"];
    mesh.client.plane.deps.accessLog.mode = "on";
    if (this.#isHttp1)
      app(mesh, (end) => {
        this.received.push(end.take());
        this.#reply(
          (status) => end.send(`HTTP/1.1 ${status} X\r\ncontent-length: 1\r\n\r\n`),
          () => end.send("x"),
        );
        return undefined;
      });
    else {
      mesh.swapServer(serverWith({ wireProtocol: "http2" }));
      mesh.server.network.listen(8080, (stream) => this.#serveHttp2(stream));
    }
  }

  #serveHttp2(stream: Stream): void {
    const end = new Http2End("server").attach(stream);
    const onData = end.onData.bind(end);
    end.onData = (...given) => {
      onData(...given);
      for (const [, id] of end
        .take()
        .join("\n")
        .matchAll(/^HEADERS (\d+)/gm))
        this.#reply(
          (status) => end.headers(Number(id), [[":status", `${status}`], this.#type], false),
          () => end.headers(Number(id), [["grpc-status", "0"]]),
        );
    };
  }

  #reply(sendHead: (status: number) => void, sendRest: () => void): void {
    const { status = 200, headMs = 0, bodyMs = 0 } = this.replies.shift() ?? {};
    this.mesh.clock.after(headMs, () => sendHead(status));
    this.mesh.clock.after(headMs + bodyMs, sendRest);
  }

  send(): void {
    if (this.#isHttp1) dial(this.mesh).send(GET);
    else {
      const client = new Http2End("client");
      client.attach(this.mesh.client.dialOut({ address: VIP, port: 80 }, client));
      const line = {
        ":method": "POST",
        ":scheme": "http",
        ":path": "/a/b",
        ":authority": "server",
      };
      client.headers(1, [...Object.entries(line), this.#type, ["te", "trailers"]]);
    }
  }

  /** Sends a request, and returns its phases in multiples of DELAY_MS, without the zeros. */
  call(): Record<string, number> {
    this.send();
    settle(this.mesh, 5 * DELAY_MS);
    const record = this.mesh.client.records().at(-1) ?? {};
    const phases = PHASES.map((phase) => [phase, Number(record[phaseField(phase)])] as const);
    expect(
      Math.abs(phases.reduce((sum, [, ms]) => sum + ms, 0) - Number(record["duration"])),
    ).toBeLessThan(1);
    return Object.fromEntries(
      phases.filter(([, ms]) => ms > 20).map(([phase, ms]) => [phase, Math.round(ms / DELAY_MS)]),
    );
  }

  /** Delays the network's deliveries for everything that `target[method]` starts. */
  delay<K extends string>(target: Record<K, (...given: never[]) => unknown>, method: K): void {
    const { fabric, clock } = this.mesh;
    const [original, later] = [target[method].bind(target), fabric.later];
    target[method] = (...given) => {
      fabric.later = (task) => void clock.after(DELAY_MS, task);
      const result = original(...given);
      fabric.later = later;
      return result;
    };
  }

  addWaitingPlugin(host: Host, delayed: Direction): void {
    installPlugins(host.plane, {
      load: () => ({
        release() {},
        open: (stream) => ({
          is: "stream",
          onHeaders: (direction) => {
            if (direction !== delayed) return "continue";
            this.mesh.clock.after(DELAY_MS, () => stream.resume(direction, "continue"));
            return "wait";
          },
          onBody: () => "continue",
          onTrailers: () => "continue",
          wants: () => true,
          close() {},
        }),
      }),
    });
    changeWorkload(host, { plugins: [pluginConfig("slow")] });
  }
}

describe.each([...PROTOCOLS])("with %s, the client's agent logs", (protocol) => {
  test("a late head as app and a late body as transfer, for that request only", () => {
    const path = new Path(protocol);
    path.replies.push({ headMs: DELAY_MS }, { bodyMs: DELAY_MS });
    expect([path.call(), path.call(), path.call()]).toEqual([{ app: 1 }, { transfer: 1 }, {}]);
  });

  test.each(["client", "server"] as const)("a slow dial of the %s's agent as connect", (side) => {
    const path = new Path(protocol);
    path.delay(path.mesh[side].network, "dial");
    expect([path.call(), path.call()]).toEqual([{ connect: 1 }, {}]);
  });

  test("a slow link between the agents as network", () => {
    const path = new Path(protocol);
    const { network } = path.mesh.client;
    const [original, links] = [network.dial.bind(network), [] as Stream[]];
    network.dial = (...given) => {
      const link = original(...given);
      links.push(link);
      return link;
    };
    path.call();
    for (const link of links) path.delay(link, "write");
    expect(path.call()).toEqual({ network: 1 });
  });

  test("a wait for its connection pool as queue", () => {
    const path = new Path(protocol);
    path.mesh.swapClient({
      clusters: [cluster({ limits: { ...cluster().limits, maxConnections: 1 } })],
    });
    path.replies.push({ headMs: DELAY_MS });
    path.send();
    expect(path.call()).toEqual({ queue: 1 });
  });

  test("a wait for the destination's concurrency limit as queue", () => {
    const path = new Path(protocol);
    const limit = { name: "default/server", maxRequests: 1, queueRequests: 9, queueMs: 5_000 };
    changeWorkload(path.mesh.server, {
      concurrencyLimit: { ...limit, weights: [], slot: 500, callerSlots: [505] },
    });
    path.replies.push({ headMs: DELAY_MS });
    path.send();
    expect(path.call()).toEqual({ queue: 1 });
  });

  test("a waiting plug-in of either agent and direction as plugins", () => {
    for (const side of ["client", "server"] as const)
      for (const direction of ["request", "response"] as const) {
        const path = new Path(protocol);
        path.addWaitingPlugin(path.mesh[side], direction);
        path.replies.push({ headMs: 2 * DELAY_MS });
        expect(path.call()).toEqual({ plugins: 1, app: 2 });
      }
  });

  test("a failed attempt as retry, and counts it against its endpoint", () => {
    const path = new Path(protocol);
    const retry = { ...DEFAULT_RETRY, on: ["5xx" as const] };
    path.mesh.swapClient({ services: [service({}, [forwardRoute({ retry })])] });
    path.replies.push({ status: 503, headMs: 2 * DELAY_MS }, { headMs: DELAY_MS });
    expect(path.call()).toEqual({ retry: 2, app: 1 });
    const counted = path.mesh.client.announced.flatMap(({ labels: { by, outcome } }) =>
      by ? `${by} ${outcome}` : [],
    );
    expect(counted).toEqual(["endpoint failed", "route succeeded", "endpoint succeeded"]);
  });
});

test("the client and the app receive the same bytes with and without timing", () => {
  const [timed, plain] = (["on", "off"] as const).map((mode) => {
    const { mesh, received } = new Path("HTTP/1.1");
    mesh.client.plane.deps.accessLog.mode = mode;
    const client = dial(mesh);
    client.send(GET + GET);
    settle(mesh);
    return [...received, client.text];
  });
  expect(timed).toHaveLength(3);
  expect(timed).toEqual(plain);
});

test("a peer cannot report more than the wait, and without a report the network is unknown", () => {
  const phasesWith = (timing: AgentChannel["timing"]) => {
    let nowMs = 0;
    const request = new RequestTiming({ nowMs: () => nowMs }, 0);
    request.onConnected({ agent: { ...INERT_AGENT, timing } } as Stream);
    nowMs = 50;
    request.onResponse();
    return [request.durationOf("app"), request.durationOf("network")];
  };
  expect(phasesWith([0, 0, 0, 0, 1e8, 0, 0])).toEqual([50, 0]);
  expect(phasesWith(undefined)).toEqual([50, undefined]);
});
