// One agent between a test client and a test app, with byte-exact control of both ends. The data
// plane is real, and the network is in memory.
import { expect } from "bun:test";
import type { DataPlaneConfig } from "#agent/proxy/connection/config.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { enterGateway, GATEWAY } from "#test/support/gateway/gateway-fixture.ts";
import {
  endpoint,
  type FixtureOptions,
  MeshFixture,
  SERVER_ID,
  serverWorkload,
  service,
  VIP,
} from "#test/support/mesh/mesh-fixture.ts";
import { bytesOfLatin1 } from "./naive-http1.ts";

const APP = { address: "10.0.0.2", port: 8080 };

/**
 * The agent's role: outbound proxy of a local client, inbound proxy of a local app, or gateway.
 * `mesh` chains an outbound and an inbound agent.
 */
export type Way = "outbound" | "inbound" | "gateway" | "mesh";
export const WAYS = ["outbound", "inbound", "gateway"] as const satisfies readonly Way[];

/** How bytes travel: as they are written, in pieces of random length, or one at a time. */
export type Travel = "whole" | "pieces" | "bytes";
export const TRAVELS: readonly Travel[] = ["whole", "pieces", "bytes"];

export interface HopOptions {
  readonly way?: Way;
  readonly travel?: Travel;
  readonly seed?: number;
  readonly config?: Partial<DataPlaneConfig>;
  readonly accessLog?: FixtureOptions["accessLog"];
  readonly filters?: FixtureOptions["filters"];
  /** The transport between two agents. Default: a connection for each stream. */
  readonly wire?: Wire;
  /** The declared protocol of the ports, with two agents. Default http. */
  readonly protocol?: "http" | "tcp";
}

export type Wire = "own connection" | "shared connection" | "HBONE";

/** Called whenever the app receives bytes. Returns the text to send, if any. */
export type Responder = (end: TextEnd, nth: number) => string | undefined;

const SILENT: Responder = () => undefined;
/** Responds to each request with `text`. Requests must have no body. */
export const respondEach = (text: string): Responder => {
  return (end) => {
    const heads = end.text.split("\r\n\r\n").length - 1;
    const responded = seenBy.get(end) ?? 0;
    seenBy.set(end, heads);
    return heads > responded ? text.repeat(heads - responded) : undefined;
  };
};
const seenBy = new WeakMap<TextEnd, number>();

export const OK = "HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nok";

export class Hop {
  readonly mesh: MeshFixture;
  /** Every connection that the app accepted, in order. */
  readonly apps: TextEnd[] = [];
  readonly client: TextEnd;
  readonly #options: HopOptions;

  constructor(respond: Responder = SILENT, options: HopOptions = {}) {
    this.#options = options;
    const splits = options.travel === "pieces";
    this.mesh = new MeshFixture({
      seed: options.seed ?? 1,
      network: splits ? { splits: true } : { latencyMs: 0 },
      config: options.config ?? {},
      accessLog: options.accessLog ?? "off",
      filters: options.filters,
      sharesConnections: options.wire === "shared connection",
    });
    if (options.way !== "mesh") {
      const more = options.way === "gateway" ? GATEWAY : {};
      this.mesh.swapClient({ endpoints: [endpoint(0, { mesh: undefined })], ...more });
    }
    if (options.way === "mesh") this.#declare(options.protocol ?? "http", options.wire);
    this.mesh.server.network.listen(APP.port, (stream) => {
      const end = new TextEnd().attach(stream);
      const nth = this.apps.push(end) - 1;
      end.onText = () => {
        const text = respond(end, nth);
        if (text !== undefined) this.#write(end, text);
      };
    });
    this.client = this.dial();
  }

  #declare(protocol: "http" | "tcp", wire: Wire | undefined): void {
    const tunnelTo = `${APP.address}:${APP.port}`;
    const tunnel = { port: 15008, serverName: "", identity: SERVER_ID, tunnelTo };
    const ports = service().ports.map((port) => ({ ...port, protocol }));
    const endpoints = [wire === "HBONE" ? endpoint(0, { mesh: tunnel }) : endpoint(0)];
    this.mesh.swapClient({ services: [service({ ports })], endpoints });
    const inbound = serverWorkload().ports.map((port) => ({ ...port, protocol }));
    this.mesh.swapServer({ workloads: [serverWorkload({ ports: inbound })] });
  }

  /** Connects one more client. */
  dial(address = "10.0.0.7"): TextEnd {
    const end = new TextEnd();
    const { client, server } = this.mesh;
    if (this.#options.way === "gateway") return end.attach(enterGateway(client, end, { address }));
    return end.attach(
      this.#options.way === "inbound"
        ? server.arrive(end, { address, to: APP })
        : client.dialOut({ address: VIP, port: 80 }, end),
    );
  }

  /**
   * Sends Latin-1 text from a client, split as the options specify, and advances time until it is
   * delivered.
   */
  send(text: string, client = this.client): this {
    this.#write(client, text);
    return this.pass(this.#timeFor(text));
  }

  /** Sends text from the app's nth connection, independently of any request. */
  respond(text: string, nth = 0): this {
    const end = this.apps[nth];
    if (end === undefined) throw new Error(`the app has no connection ${nth}`);
    this.#write(end, text);
    return this.pass(this.#timeFor(text));
  }

  #timeFor(text: string): number {
    return this.#options.travel === "bytes" ? text.length + 1_000 : 200;
  }

  #write(end: TextEnd, text: string): void {
    const bytes = bytesOfLatin1(text);
    if (this.#options.travel !== "bytes") end.send(bytes);
    else
      for (let i = 0; i < bytes.length; i++)
        this.mesh.clock.after(i, () => end.send(bytes.slice(i, i + 1)));
  }

  pass(ms = 200): this {
    this.mesh.clock.pass(ms);
    expect(this.mesh.bugs).toEqual([]);
    return this;
  }

  /** All text that reached the app, over all connections. */
  get seen(): string {
    return this.apps.map((end) => end.text).join("");
  }

  /** Status codes of the responses that the client received, including 1xx. */
  get statuses(): number[] {
    return Array.from(this.client.text.matchAll(/HTTP\/1\.1 ([0-9]{3}) /g), ([, code]) =>
      Number(code),
    );
  }

  /** The agent has ended the client's connection. */
  get isOver(): boolean {
    return this.client.hasEnded || this.client.closed !== undefined;
  }

  get wasCut(): boolean {
    return this.client.closed?.is === "failed";
  }

  /** Drains both agents, and asserts that no connection is open and the counters are zero. */
  expectNothingLeft(): void {
    this.client.stream?.reset();
    const { client, server } = this.mesh;
    client.plane.drain.start();
    server.plane.drain.start();
    this.pass(5_000);
    expect(client.plane.openConnections + server.plane.openConnections).toBe(0);
    expect([0, 10, 11, 12, 13, 100].map((slot) => client.slots.read(slot))).toEqual([
      0, 0, 0, 0, 0, 0,
    ]);
    expect(server.slots.read(0)).toBe(0);
  }
}

/** A request that must never be parsed out of another request's bytes. */
export const SMUGGLED = "GET /smuggled HTTP/1.1\r\nhost: a\r\n\r\n";

/**
 * Asserts that the request is rejected with `status` and a close, and never reaches the app, in
 * every role and at every split.
 */
export function expectRefused(text: string, status: number): void {
  for (const way of WAYS) {
    for (const travel of TRAVELS) {
      const hop = new Hop(respondEach(OK), { way, travel });
      hop.send(text + SMUGGLED);
      expect({ way, travel, statuses: hop.statuses }).toEqual({ way, travel, statuses: [status] });
      expect(hop.isOver).toBe(true);
      expect(hop.seen).toBe("");
      hop.expectNothingLeft();
    }
  }
}

/**
 * Asserts that this app response is rejected. The client gets 502, and the app's connection is
 * closed and not reused.
 */
export function expectDistrusted(
  response: string,
  request = "GET / HTTP/1.1\r\nhost: a\r\n\r\n",
): void {
  for (const way of WAYS) {
    for (const travel of TRAVELS) {
      const hop = new Hop((end, nth) => (nth === 0 ? respondEach(response)(end, nth) : OK), {
        way,
        travel,
      });
      hop.send(request);
      expect({ way, travel, statuses: hop.statuses }).toEqual({ way, travel, statuses: [502] });
      expect(hop.apps[0]?.closed !== undefined || hop.apps[0]?.hasEnded).toBe(true);
      hop.client.take();
      hop.send("GET /next HTTP/1.1\r\nhost: a\r\n\r\n");
      expect(hop.client.text).toEndWith("\r\n\r\nok");
      expect(hop.apps).toHaveLength(2);
      hop.expectNothingLeft();
    }
  }
}

/**
 * Asserts that the request reaches the app and gets a response, at every split. Returns the text
 * that the app received.
 */
export function expectPassed(text: string, options: HopOptions = {}): string {
  let seen = "";
  for (const travel of TRAVELS) {
    const hop = new Hop(respondEach(OK), { ...options, travel });
    hop.send(text);
    expect({ travel, text: hop.client.text }).toEqual({
      travel,
      text: expect.stringContaining("HTTP/1.1 200 OK\r\n"),
    });
    seen = hop.seen;
    hop.expectNothingLeft();
  }
  return seen;
}
