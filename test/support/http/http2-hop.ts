// One agent between HTTP/2 on one side and HTTP/1.1 on the other. The test controls the HTTP/2
// side, which may be hostile. The data plane is real, and the network is in memory.
import { expect } from "bun:test";
import type { Stream } from "#agent/base/net/net.ts";
import type { DataPlaneConfig } from "#agent/proxy/connection/config.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { enterGateway, GATEWAY } from "#test/support/gateway/gateway-fixture.ts";
import {
  endpoint,
  type Host,
  MeshFixture,
  serverWorkload,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { type Fields, GET_FIELDS, Http2End, POST_FIELDS } from "./http2-end.ts";

const APP = { address: "10.0.0.2", port: 8080 };
const FROM_OUTSIDE = { address: "10.0.0.7", to: APP };
const GET = "GET /a HTTP/1.1\r\nhost: server\r\n\r\n";
export const OK_RESPONSE = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";
/** The frames of OK_RESPONSE, as the client sees them on stream `id`. */
export const okFrames = (id: number): string[] => [
  `HEADERS ${id} :status=200 content-length=2`,
  `DATA ${id} ok END`,
];

export interface HopOptions {
  /**
   * The agent's role: outbound proxy of a local client, inbound proxy, or gateway. Default
   * outbound.
   */
  readonly way?: "outbound" | "inbound" | "gateway";
  /** Bytes travel in random pieces. */
  readonly splits?: boolean;
  readonly config?: Partial<DataPlaneConfig>;
  /** The app's response to each complete request. Default true, which sends OK_RESPONSE. */
  readonly response?: boolean | string;
  /** Bytes that the network buffers in each direction. */
  readonly windowBytes?: number;
  /** Called before any connection is opened. */
  readonly prepare?: (mesh: MeshFixture) => void;
}

/** Every role with split writes, and the outbound role also with whole writes. */
export const EACH: readonly HopOptions[] = [
  { way: "outbound", splits: false },
  { way: "outbound", splits: true },
  { way: "inbound", splits: true },
  { way: "gateway", splits: true },
];

abstract class Hop {
  readonly mesh: MeshFixture;

  constructor({ splits = false, windowBytes = 65_536, config = {}, prepare }: HopOptions) {
    const network = splits ? { splits, windowBytes } : { latencyMs: 0, windowBytes };
    this.mesh = new MeshFixture({ network, config });
    prepare?.(this.mesh);
  }

  /** The host of the agent under test. */
  abstract readonly host: Host;

  pass(ms = 300): this {
    this.mesh.clock.pass(ms);
    expect(this.mesh.bugs).toEqual([]);
    return this;
  }

  refused(reason: string): number {
    return this.host.count("ironmesh_http2_refused_total", { reason });
  }

  /** Drains the agent, and asserts that no connection is open and the counters are zero. */
  expectNothingLeft(): void {
    this.host.plane.drain.start();
    this.pass(20_000);
    expect(this.host.plane.openConnections).toBe(0);
    expect([0, 10, 11, 12, 13, 100].map((slot) => this.host.slots.read(slot))).toEqual([
      0, 0, 0, 0, 0, 0,
    ]);
  }
}

/** The agent as HTTP/2 server, between an HTTP/2 client and an HTTP/1.1 app. */
export class ServerHop extends Hop {
  readonly apps: TextEnd[] = [];
  readonly client: Http2End;
  readonly #isInbound: boolean;

  constructor(options: HopOptions = {}, client = new Http2End("client")) {
    super(options);
    this.#isInbound = options.way === "inbound";
    const more = options.way === "gateway" ? GATEWAY : {};
    this.mesh.swapClient({ endpoints: [endpoint(0, { mesh: undefined })], ...more });
    this.mesh.server.network.listen(APP.port, (stream) => {
      const end = new TextEnd().attach(stream);
      this.apps.push(end);
      let respondedHeads = 0;
      end.onText = () => {
        const heads = end.text.split(/HTTP\/1\.1\r\n/).length - 1;
        if (options.response === false || heads === respondedHeads || !isWhole(end.text)) return;
        respondedHeads = heads;
        end.send(typeof options.response === "string" ? options.response : OK_RESPONSE);
      };
    });
    this.client = client;
    client.attach(this.#dial(options.way));
    this.pass();
    client.take();
  }

  #dial(way: HopOptions["way"]): Stream {
    const { client, mesh } = this;
    if (way === "inbound") return mesh.server.arrive(client, FROM_OUTSIDE);
    if (way === "gateway") return enterGateway(mesh.client, client);
    return mesh.client.dialOut({ address: VIP, port: 80 }, client);
  }

  get host(): Host {
    return this.#isInbound ? this.mesh.server : this.mesh.client;
  }

  /** Starts a request on stream `id` and leaves its body open. */
  begin(id = 1, fields: Fields = POST_FIELDS): this {
    this.client.headers(id, fields, false);
    this.pass();
    this.client.take();
    return this;
  }

  /** All text that the apps received. */
  get seen(): string {
    return this.apps.map((end) => end.text).join("");
  }

  /** Asserts that the connection serves a request on stream `id`. */
  expectServing(id: number): void {
    this.client.headers(id, GET_FIELDS);
    this.pass();
    expect(this.received()).toEqual(okFrames(id));
  }

  /** Returns the frames received since the last call, with consecutive DATA frames joined. */
  received(): string[] {
    const lines: string[] = [];
    for (const line of this.client.take()) {
      const last = lines.at(-1) ?? "";
      const [, id, more] = /^DATA (\d+) (.*)$/.exec(line) ?? [];
      if (id !== undefined && last.startsWith(`DATA ${id} `)) lines[lines.length - 1] = last + more;
      else lines.push(line);
    }
    return lines;
  }

  /**
   * Asserts that the connection ended with GOAWAY `code`, and that the connections of incomplete
   * requests were reset.
   */
  expectOver(code: number): void {
    this.pass(3_000);
    const ends = this.client.take().filter((line) => line.startsWith("GOAWAY"));
    expect(ends.map((line) => Number(line.split(" ")[2]))).toEqual([code]);
    expect(this.client.isClosed).toBe(true);
    for (const app of this.apps)
      if (!isWhole(app.text)) expect(app.closed).toEqual({ is: "failed", code: "ECONNRESET" });
    this.expectNothingLeft();
  }
}

const isWhole = (text: string): boolean =>
  /\r\n0\r\n(?:[^\r\n]+\r\n)*\r\n$/.test(text) ||
  (text.endsWith("\r\n\r\n") && !/transfer-encoding|content-length: [1-9]/.test(text)) ||
  /content-length: 2\r\n\r\n..$/.test(text);

/** The agent as HTTP/2 client, between an HTTP/1.1 client and an HTTP/2 app. */
export class ClientHop extends Hop {
  readonly apps: Http2End[] = [];
  client: TextEnd;

  constructor(options: HopOptions = {}, makeApp = () => new Http2End("server")) {
    super(options);
    const [port] = serverWorkload().ports;
    if (port === undefined) throw new Error("the fixture has a port");
    this.mesh.swapServer({
      workloads: [serverWorkload({ ports: [{ ...port, wireProtocol: "http2" }] })],
    });
    this.mesh.server.network.listen(APP.port, (stream) => this.apps.push(makeApp().attach(stream)));
    this.client = this.dial();
  }

  get host(): Host {
    return this.mesh.server;
  }

  dial(): TextEnd {
    const end = new TextEnd();
    return end.attach(this.mesh.server.arrive(end, FROM_OUTSIDE));
  }

  /** The app's end of its nth connection. */
  app(nth = 0): Http2End {
    const end = this.apps[nth];
    if (end === undefined) throw new Error(`the app has no connection ${nth}`);
    return end;
  }

  /** Sends a request, and discards the frames that the app received on its nth connection. */
  request(text = GET, nth = 0): this {
    this.client.send(text);
    this.pass();
    this.app(nth).take();
    return this;
  }

  get statuses(): number[] {
    return Array.from(this.client.text.matchAll(/HTTP\/1\.1 ([0-9]{3}) /g), ([, code]) =>
      Number(code),
    );
  }

  /**
   * Asserts that the client got no response from the app: either a local 502 or 503, or a reset.
   */
  expectNoAppResponse(): void {
    for (const status of this.statuses) expect([502, 503]).toContain(status);
    if (this.statuses.length === 0) expect(this.client.closed?.is).toBe("failed");
  }

  /** Asserts that a new client is served on the app's nth connection, on stream `id`. */
  expectServing(nth: number, id: number): void {
    this.client = this.dial();
    this.request(GET, nth);
    this.app(nth).headers(id, [[":status", "204"]]);
    this.pass();
    expect(this.statuses).toEqual([204]);
  }

  expectOver(code: number): void {
    this.pass(3_000);
    const ends = this.app()
      .take()
      .filter((line) => line.startsWith("GOAWAY"));
    expect(ends.map((line) => Number(line.split(" ")[2]))).toEqual([code]);
    expect(this.app().isClosed).toBe(true);
    this.expectNoAppResponse();
    this.expectServing(1, 1);
    this.expectNothingLeft();
  }
}
