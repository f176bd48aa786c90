// Tests HPACK (RFC 7541) in the data plane, as server and as client. An invalid header block is a
// COMPRESSION_ERROR that ends the connection (RFC 9113 4.3), because the two dynamic tables would
// diverge. Valid blocks are decoded correctly.
import { describe, expect, test } from "bun:test";
import { CODE, FLAG, FRAME, SETTING } from "#agent/protocol/http2/frames/frame.ts";
import { blockOf, GET_FIELDS } from "#test/support/http/http2-end.ts";
import { ClientHop, EACH, okFrames, ServerHop } from "#test/support/http/http2-hop.ts";

const get = blockOf(GET_FIELDS);
const hex = (text: string): number[] =>
  (text.replace(/\s/g, "").match(/../g) ?? []).map((pair) => Number.parseInt(pair, 16));

/** Each is placed after a valid field list or, for size updates, before it. */
const INVALID: readonly (readonly [rule: string, block: string, position: "before" | "behind"])[] =
  [
    ["2.3.3 an index past the static table while the dynamic table is empty", "be", "behind"],
    ["2.3.3 an index far past both tables", "ff ff 03", "behind"],
    ["2.3.3 a name index past both tables", "7e 01 61", "behind"],
    ["2.3.3 a name index past both tables, in a literal without indexing", "0f 2f 01 61", "behind"],
    ["2.3.3 a name index past both tables, in a never-indexed literal", "1f 2f 01 61", "behind"],
    ["4.2 a size update after a field", "20", "behind"],
    ["4.2 a third size update", "20 20 20", "before"],
    ["6.3 a table size one above the limit", "3f e2 1f", "before"],
    ["6.3 a table size far above the limit", "3f ff ff 7f", "before"],
    ["5.1 an unterminated index", "ff ff ff ff ff ff ff ff", "behind"],
    ["5.1 a truncated index", "ff", "behind"],
    ["5.1 an index padded with many zero groups", "ff 80 80 80 80 80 80 00", "behind"],
    ["5.1 an index that overflows 32 bits", "ff ff ff ff ff 1f", "behind"],
    ["5.1 a length that overflows", "40 7f ff ff ff ff 1f 61", "behind"],
    ["5.2 a name without a length", "40", "behind"],
    ["5.2 a name that extends past the block", "40 05 61", "behind"],
    ["5.2 no value", "40 01 61", "behind"],
    ["5.2 a value that extends past the block", "40 01 61 05 61", "behind"],
    ["5.2 Huffman padding longer than 7 bits", "40 01 61 82 1f ff", "behind"],
    ["5.2 a Huffman string of only 8 padding bits", "40 01 61 81 ff", "behind"],
    ["5.2 Huffman padding that is not all ones", "40 01 61 81 18", "behind"],
    ["5.2 EOS within a string", "40 01 61 84 ff ff ff ff", "behind"],
    ["5.2 EOS in a name", "40 84 ff ff ff ff 01 61", "behind"],
    ["6.1 an index of 0", "80", "behind"],
  ];

describe("RFC 7541: an invalid header block is COMPRESSION_ERROR", () => {
  test.each(INVALID)("%s, by a client", (_rule, block, position) => {
    const bad = hex(block);
    const whole = Uint8Array.from(position === "before" ? [...bad, ...get] : [...get, ...bad]);
    for (const options of EACH) {
      // Sends the last byte once in the same frame and once in a CONTINUATION.
      for (const split of [whole.length, whole.length - 1]) {
        const hop = new ServerHop(options);
        const flags = FLAG.endStream | (split === whole.length ? FLAG.endHeaders : 0);
        hop.client.frame(FRAME.headers, flags, 1, whole.slice(0, split));
        if (split < whole.length)
          hop.client.frame(FRAME.continuation, FLAG.endHeaders, 1, whole.slice(split));
        hop.pass();
        expect(hop.seen).toBe("");
        hop.expectOver(CODE.compressionError);
        expect(hop.refused("compression")).toBe(1);
      }
    }
  });

  test.each(INVALID)("%s, by an app", (_rule, block, position) => {
    const hop = new ClientHop().request();
    const bad = hex(block);
    const whole = position === "before" ? [...bad, 0x88] : [0x88, ...bad];
    hop.app().frame(FRAME.headers, FLAG.endHeaders | FLAG.endStream, 1, Uint8Array.from(whole));
    hop.expectOver(CODE.compressionError);
  });

  test("3.2 in trailers, also on a stream that the agent has reset", () => {
    for (const resets of [true, false]) {
      const hop = new ServerHop().begin();
      if (resets) hop.client.word(FRAME.windowUpdate, 1, 0);
      hop.pass();
      hop.client.frame(FRAME.headers, FLAG.endHeaders | FLAG.endStream, 1, Uint8Array.of(0x80));
      hop.expectOver(CODE.compressionError);
    }
  });

  test("5.2 an oversized block that ends with invalid Huffman padding", () => {
    const hop = new ServerHop();
    // 61 KB of fields, then a Huffman string with invalid padding.
    const long = [...hex("40 01 61 7f 81 df 03"), ...new Array<number>(61_440).fill(97)];
    const bad = [...hex("40 01 62 ff a1 1e"), ...new Array<number>(4_000).fill(0x18), 0];
    const block = Uint8Array.from([...get, ...long, ...bad]);
    hop.client.frame(FRAME.headers, FLAG.endStream, 1, block.slice(0, 16_384));
    for (let at = 16_384; at < block.length; at += 16_384)
      hop.client.frame(
        FRAME.continuation,
        at + 16_384 >= block.length ? FLAG.endHeaders : 0,
        1,
        block.slice(at, at + 16_384),
      );
    hop.expectOver(CODE.compressionError);
  });
});

describe("RFC 7541: valid header blocks", () => {
  const send = (hop: ServerHop, id: number, block: readonly number[]): void =>
    hop.client.frame(FRAME.headers, FLAG.endHeaders | FLAG.endStream, id, Uint8Array.from(block));

  test("2.3.2, 4.4 dynamic table entries carry over to later streams, newest first", () => {
    for (const options of EACH) {
      const hop = new ServerHop(options);
      send(hop, 1, [...get, ...hex("40 03 782d61 01 31")]); // x-a: 1, at 62
      send(hop, 3, [...get, ...hex("40 03 782d62 01 32")]); // x-b: 2, at 62; x-a at 63
      send(hop, 5, [...get, 0x80 | 63, 0x80 | 62]);
      send(hop, 7, [...get, 0x7f, 0, 1, 0x33]); // the name of x-a, another value
      hop.pass();
      for (const id of [1, 3, 5, 7]) expect(hop.client.seen.join()).toContain(`DATA ${id} `);
      expect(hop.seen).toContain("x-a: 1\r\nx-b: 2\r\n");
      expect(hop.seen).toContain("x-a: 3\r\n");
    }
  });

  test("4.3 two size updates, to 0 and back, empty the dynamic table", () => {
    const hop = new ServerHop();
    send(hop, 1, [...get, ...hex("40 03 782d61 01 31")]);
    hop.pass();
    hop.client.take();
    send(hop, 3, [...hex("20 3f e1 1f"), ...get]);
    hop.pass();
    expect(hop.received()).toEqual(okFrames(3));
    send(hop, 5, [...get, 0x80 | 62]);
    hop.expectOver(CODE.compressionError);
  });

  test("4.4 a new entry may reuse the name of the entry that it evicts", () => {
    const hop = new ServerHop();
    const name = `x-${"n".repeat(1_998)}`;
    const long = (text: string): number[] => [0x7f, 0xd1, 0x0e, ...Buffer.from(text)]; // 2,000 octets
    send(hop, 1, [...get, 0x40, ...long(name), ...long("v".repeat(2_000))]);
    send(hop, 3, [...get, 0x40 | 62, ...long("w".repeat(2_000))]);
    send(hop, 5, [...get, 0x80 | 62]);
    hop.pass();
    expect(hop.seen.match(new RegExp(`${name}: v{2000}\r\n`, "g"))).toHaveLength(1);
    expect(hop.seen.match(new RegExp(`${name}: w{2000}\r\n`, "g"))).toHaveLength(2);
    hop.client.take();
    send(hop, 7, [...get, 0x80 | 63]); // the first entry was evicted
    hop.expectOver(CODE.compressionError);
  });

  test("4.4 an entry larger than the table empties it and is still delivered", () => {
    const hop = new ServerHop();
    const long = [
      ...hex("40 03 782d6c 7f 81 3f"),
      ...new Array<number>(8_192 + 127 - 127).fill(120),
    ];
    send(hop, 1, [...get, ...hex("40 03 782d61 01 31"), ...long.slice(0, 8), ...long.slice(8)]);
    hop.pass();
    expect(hop.seen).toContain("x-a: 1\r\n");
    expect(hop.seen).toMatch(/x-l: x{8000}/);
    hop.client.take();
    send(hop, 3, [...get, 0x80 | 62]);
    hop.expectOver(CODE.compressionError);
  });

  test("C.4, 5.2 Huffman-coded names and values are decoded", () => {
    const hop = new ServerHop();
    // custom-key: custom-value
    send(hop, 1, [...get, ...hex("40 88 25a849e95ba97d7f 89 25a849e95bb8e8b4bf")]);
    send(hop, 3, [...get, ...hex("00 81 1f 80")]); // a, and an empty value
    hop.pass();
    expect(hop.seen).toContain("custom-key: custom-value\r\n");
    expect(hop.seen).toContain("a: \r\n");
  });

  test("6.2.3 literals without indexing and never-indexed literals are delivered but not indexed", () => {
    const hop = new ServerHop();
    send(hop, 1, [...get, ...hex("00 03 782d61 01 31"), ...hex("10 03 782d62 01 32")]);
    hop.pass();
    expect(hop.seen).toContain("x-a: 1\r\nx-b: 2\r\n");
    send(hop, 3, [...get, 0x80 | 62]); // neither was indexed
    hop.expectOver(CODE.compressionError);
  });
});

describe("RFC 7541 4.2, RFC 9113 4.3.1: the agent's encoder", () => {
  /** Collects the header blocks that the client receives. */
  function blocksOf(hop: ServerHop): number[][] {
    const blocks: number[][] = [];
    const before = hop.client.onData.bind(hop.client);
    hop.client.onData = (stream, bytes, start, end) => {
      for (let at = start; at + 9 <= end; ) {
        const length = ((bytes[at + 1] ?? 0) << 8) | (bytes[at + 2] ?? 0);
        if (bytes[at + 3] === FRAME.headers) blocks.push([...bytes.slice(at + 9, at + 9 + length)]);
        at += 9 + length;
      }
      before(stream, bytes, start, end);
    };
    return blocks;
  }

  test("a table size update to 0 starts the first block, and the first block after HEADER_TABLE_SIZE changes", () => {
    const hop = new ServerHop();
    const blocks = blocksOf(hop);
    hop.expectServing(1);
    hop.expectServing(3);
    hop.client.setting(SETTING.headerTableSize, 100);
    hop.pass();
    hop.client.take();
    hop.expectServing(5);
    hop.expectServing(7);
    expect(blocks.map((block) => block[0] === 0x20)).toEqual([true, false, true, false]);
  });

  test("7.1.3 response fields are encoded as never-indexed literals or static table entries", () => {
    const hop = new ServerHop();
    const blocks = blocksOf(hop);
    hop.expectServing(1);
    // The size update, :status 200, then content-length with its name indexed (28).
    expect(blocks[0]?.slice(0, 4)).toEqual([0x20, 0x88, 0x1f, 28 - 15]);
  });
});
