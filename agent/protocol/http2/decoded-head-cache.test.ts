// Tests that the cache of decoded HTTP/2 heads gives the same results as decoding each block.

import { expect, test } from "bun:test";
import fc from "fast-check";
import { bytesOf, readLatin1 } from "#agent/base/bytes.ts";
import { frameOf } from "#test/support/http/http2-end.ts";
import {
  HEADERS_MAX,
  ServerEnd,
  VirtualConnectionEnd,
} from "#test/support/http/virtual-connection-end.ts";
import { ClientConnection } from "./client-connection.ts";
import { DecodedHeadCache } from "./decoded-head-cache.ts";
import { MessageFacts, readRequestFields, readResponseFields } from "./frames/field-rules.ts";
import { FRAME } from "./frames/frame.ts";
import { HpackDecoder } from "./hpack/decoder.ts";
import { FieldList } from "./hpack/field-list.ts";
import { framingOf, writeRequest, writeResponse } from "./to-http1.ts";

class Server extends ServerEnd {
  /** Feeds a request block to the connection, and returns the delivered head or the error. */
  request(id: number, block: Uint8Array, isLast: boolean): readonly string[] {
    this.delivered = [];
    this.receiveHeaders(id, block, isLast);
    return this.delivered;
  }
}

class Client extends VirtualConnectionEnd {
  readonly #connection: ClientConnection;
  #streamId = -1;

  constructor() {
    super();
    const events = { onRetired() {}, onEmpty() {}, onOver: this.over };
    this.#connection = new ClientConnection(this.deps, events);
    this.stream.handler = this.#connection;
    this.#connection.connecting(this.stream);
    this.#connection.onOpen(this.stream);
    this.receive(frameOf(FRAME.settings, 0, 0));
  }

  /** Feeds a response block to the connection, and returns the delivered head or the error. */
  respond(method: string, block: Uint8Array, isLast: boolean): readonly string[] {
    this.delivered = [];
    const virtual = this.#connection.dial(this.recorder);
    this.receive(new Uint8Array(0));
    const request = bytesOf(`${method} / HTTP/1.1\r\nhost: app\r\n\r\n`);
    expect(virtual.write(request, 0, request.length)).toBe(request.length);
    this.#streamId += 2;
    this.receiveHeaders(this.#streamId, block, isLast);
    return this.delivered;
  }
}

/** Returns a reference decoder for response blocks, without the cache. */
function responseReader(): (method: string, block: Uint8Array, isLast: boolean) => string {
  const decoder = new HpackDecoder();
  const fields = new FieldList(HEADERS_MAX);
  const facts = new MessageFacts();
  return (method, block, isLast) => {
    if (!decoder.decode(block, 0, block.length, fields)) return "compression";
    const malformed = readResponseFields(fields, facts);
    if (malformed !== undefined) return malformed;
    const isBodiless = method === "HEAD" || facts.status === 304;
    if (isLast && facts.contentLength > 0 && !isBodiless) return "content_length";
    const out = new Uint8Array(4_096);
    const framing = isLast || isBodiless ? "none" : framingOf(facts);
    const end = writeResponse(fields, facts, framing, isLast && !isBodiless, out, 0);
    return readLatin1(out, 0, end);
  };
}

/** Returns a reference decoder for request blocks, without the cache. */
function reader(): (block: Uint8Array, isLast: boolean) => string {
  const decoder = new HpackDecoder();
  const fields = new FieldList(HEADERS_MAX);
  const facts = new MessageFacts();
  return (block, isLast) => {
    if (!decoder.decode(block, 0, block.length, fields)) return "compression";
    const malformed = readRequestFields(fields, facts);
    if (malformed !== undefined) return malformed;
    if (isLast && facts.contentLength > 0) return "content_length";
    const out = new Uint8Array(4_096);
    const framing = isLast ? "none" : framingOf(facts);
    return readLatin1(out, 0, writeRequest(fields, facts, framing, undefined, out, 0));
  };
}

const text = (value: string): number[] => [
  value.length,
  ...Array.from(value, (letter) => letter.charCodeAt(0)),
];
/** GET, http, an authority. */
const FIRST = [0x82, 0x86, 0x01, ...text("app")];
const ROOT = [0x84];
const TWO_ENTRIES = Uint8Array.of(
  ...[...FIRST, ...ROOT, 0x40, ...text("a"), ...text("1")],
  ...[0x40, ...text("b"), ...text("2")],
);

const TWO_RESPONSE_ENTRIES = Uint8Array.of(
  ...[0x88, 0x40, ...text("a"), ...text("1")],
  ...[0x40, ...text("b"), ...text("2")],
);

test("a repeated block is decoded against the current dynamic table", () => {
  const server = new Server();
  const insert = (value: string) =>
    Uint8Array.of(...FIRST, ...ROOT, 0x40, ...text("a"), ...text(value));
  const newest = Uint8Array.of(...FIRST, ...ROOT, 0xbe);
  const head = (value: string) => `GET / HTTP/1.1\r\nhost: app\r\na: ${value}\r\n\r\n`;
  expect(server.request(1, insert("x"), true)).toEqual([head("x")]);
  for (const id of [3, 5, 7]) expect(server.request(id, newest, true)).toEqual([head("x")]);
  expect(server.request(9, newest, false)).toEqual([
    head("x").replace("\r\n\r\n", "\r\ntransfer-encoding: chunked\r\n\r\n"),
  ]);
  expect(server.request(11, insert("y"), true)).toEqual([head("y")]);
  for (const id of [13, 15]) expect(server.request(id, newest, true)).toEqual([head("y")]);
  // The table is emptied, so the index refers to no entry.
  const emptied = Uint8Array.of(0x20, ...FIRST, ...ROOT);
  expect(server.request(17, emptied, true)).toEqual(["GET / HTTP/1.1\r\nhost: app\r\n\r\n"]);
  expect(server.request(19, newest, true)).toEqual(["compression"]);
  expect(server.isOver).toBe(true);
});

test("invalid stream ids are rejected for cached heads too", () => {
  const block = Uint8Array.of(...FIRST, ...ROOT);
  for (const [id, wrong] of [
    [4, "stream_id"],
    [3, "stream_closed"],
    [0, "stream_zero"],
  ] as const) {
    const server = new Server();
    for (const known of [1, 5]) expect(server.request(known, block, true)).toHaveLength(1);
    const refused = server.request(id, block, true);
    expect([refused, server.isOver]).toEqual([[id === 3 ? "stream_id" : wrong], true]);
  }
});

/**
 * Generates sequences that repeat a few blocks. Each block begins with `first` and one of `second`.
 */
function repeatedBlocks(first: readonly number[], second: readonly (readonly number[])[]) {
  const part = fc.oneof(
    fc.constantFrom([0xbe], [0xbe], [0xbf]), // Indexes into the dynamic table.
    fc
      .tuple(
        fc.constantFrom(0x40, 0x00, 0x10),
        fc.constantFrom("a", "b", "te", "content-length", "cookie", "A"),
        fc.constantFrom("1", "2", "trailers", " "),
      )
      .map(([kind, name, value]) => [kind, ...text(name), ...text(value)]),
  );
  const block = fc
    .tuple(
      fc.constantFrom([], [], [], [], [0x20], [0x3f, 0xe1, 0x1f], [0x3f, 0x2a]),
      fc.constantFrom(...second),
      fc.array(part, { maxLength: 3 }),
    )
    .map(([resize, one, parts]) => Uint8Array.of(...resize, ...first, ...one, ...parts.flat()));
  return fc
    .array(block, { minLength: 1, maxLength: 4 })
    .chain((blocks) =>
      fc.array(fc.tuple(fc.constantFrom(...blocks), fc.boolean()), { minLength: 1, maxLength: 40 }),
    );
}

test("repeated request blocks always match the reference decoder", () => {
  const sequence = repeatedBlocks(FIRST, [ROOT, [0x04, ...text("/b")], [0x44, ...text("/c")], []]);
  let delivered = 0;
  fc.assert(
    fc.property(sequence, (blocks) => {
      const server = new Server();
      const meaning = reader();
      for (const [i, [bytes, isLast]] of [[TWO_ENTRIES, true] as const, ...blocks].entries()) {
        const wanted = meaning(bytes, isLast);
        expect(server.request(2 * i + 1, bytes, isLast)).toEqual([wanted]);
        if (wanted === "compression") break;
        if (wanted.startsWith("GET")) delivered++;
      }
    }),
    { numRuns: 150, seed: 9 },
  );
  expect(delivered).toBeGreaterThan(300);
});

test("repeated response blocks match the reference decoder, including their table insertions", () => {
  const status = [[0x88], [0x8b], [0x08, ...text("207")], [0x48, ...text("207")], []];
  const sequence = repeatedBlocks([], status);
  let delivered = 0;
  fc.assert(
    fc.property(
      sequence,
      fc.array(fc.boolean(), { minLength: 41, maxLength: 41 }),
      (blocks, heads) => {
        const client = new Client();
        const meaning = responseReader();
        for (const [i, [bytes, isLast]] of [
          [TWO_RESPONSE_ENTRIES, true] as const,
          ...blocks,
        ].entries()) {
          const method = heads[i] === true ? "HEAD" : "GET";
          const wanted = meaning(method, bytes, isLast);
          expect(client.respond(method, bytes, isLast)).toEqual([wanted]);
          if (wanted === "compression") break;
          if (wanted.startsWith("HTTP")) delivered++;
        }
      },
    ),
    { numRuns: 150, seed: 9 },
  );
  expect(delivered).toBeGreaterThan(300);
});

test("table insertions of cached responses evict older entries too", () => {
  const client = new Client();
  const meaning = responseReader();
  const large = (value: string) =>
    Uint8Array.of(0x88, 0x40, ...text("a"), ...text(value.repeat(60)));
  const oldest = Uint8Array.of(0x88, 0xbf); // Index 63, the second entry of the dynamic table.
  for (let i = 0; i < 100; i++) {
    const block = i % 10 === 9 ? oldest : large(i % 3 === 0 ? "x" : "y");
    expect(client.respond("GET", block, true)).toEqual([meaning("GET", block, true)]);
  }
});

test("a connection caches heads from its second on", () => {
  const cache = new DecodedHeadCache();
  const insert = () => cache.insert(TWO_ENTRIES, 0, 1, true, TWO_ENTRIES, 0, 1);
  expect(insert()).toBeUndefined();
  expect(insert()).toBeDefined();
});
