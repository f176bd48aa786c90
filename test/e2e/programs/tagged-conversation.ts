// A client that detects bytes leaking between requests. It opens many connections, pipelines
// requests whose bodies repeat a unique tag, resets some connections midway, and checks every byte
// received. Half of the connections get responses while still sending (/echo), the others after
// each complete request (/mirror). Runs on host a under Node.
import { connect } from "node:net";

export interface TaggedJob {
  readonly host: string;
  readonly port: number;
  readonly connections: number;
  readonly atOnce: number;
  /** Pipelined requests per connection. */
  readonly requests: number;
  readonly seed: number;
}
export interface Outcome {
  /** Connections that received every response. */
  readonly whole: number;
  /** Connections that the client reset on purpose. */
  readonly reset: number;
  /**
   * Connections closed cleanly after `Connection: close`, because the response began before its
   * request was complete (as in Envoy). The count depends on timing. /mirror connections must never
   * end this way.
   */
  readonly announced: number;
  /** Connections that ended in any other way. */
  readonly broken: number;
  /** How the first few broken connections ended. */
  readonly breaks: readonly string[];
  /** The first few responses that contained another request's data. */
  readonly foreign: readonly string[];
}

/** The Mulberry32 generator, so that a seed reproduces a run. */
function randomFrom(seed: number): () => number {
  let state = seed;
  return () => {
    state = (state + 0x6d2b79f5) | 0;
    let mixed = Math.imul(state ^ (state >>> 15), 1 | state);
    mixed = (mixed + Math.imul(mixed ^ (mixed >>> 7), 61 | mixed)) ^ mixed;
    return ((mixed ^ (mixed >>> 14)) >>> 0) / 2 ** 32;
  };
}

const bodyOf = (tag: string, bytes: number): string =>
  `<${tag}>`.repeat(Math.ceil(bytes / (tag.length + 2))).slice(0, bytes);

function requestOf(path: string, tag: string, body: string, isChunked: boolean): string {
  const head = `POST ${path} HTTP/1.1\r\nhost: web\r\nx-tag: ${tag}\r\n`;
  if (!isChunked) return `${head}content-length: ${body.length}\r\n\r\n${body}`;
  const half = Math.floor(body.length / 2);
  const chunks = [body.slice(0, half), body.slice(half)].filter((one) => one !== "");
  const coded = chunks.map((one) => `${one.length.toString(16)}\r\n${one}\r\n`).join("");
  return `${head}transfer-encoding: chunked\r\n\r\n${coded}0\r\n\r\n`;
}

/**
 * The first response in a text, and the text after it. `readResponse` returns undefined while the
 * response is incomplete.
 */
interface ParsedResponse {
  readonly tag: string;
  readonly body: string;
  /** The response has `Connection: close`. */
  readonly isLast: boolean;
  readonly rest: string;
}
function readResponse(text: string): ParsedResponse | undefined {
  const end = text.indexOf("\r\n\r\n");
  if (end < 0) return undefined;
  const head = text.slice(0, end);
  const tag = /^x-tag: (.*)$/im.exec(head)?.[1]?.trim() ?? `no tag: ${head.slice(0, 60)}`;
  const length = /^content-length: (\d+)/im.exec(head)?.[1];
  const isLast = /^connection: close/im.test(head);
  let at = end + 4;
  if (length !== undefined) {
    if (text.length < at + Number(length)) return undefined;
    const stop = at + Number(length);
    return { tag, body: text.slice(at, stop), isLast, rest: text.slice(stop) };
  }
  let body = "";
  for (;;) {
    const line = text.indexOf("\r\n", at);
    const size = Number.parseInt(text.slice(at, line), 16);
    if (line < 0 || text.length < line + 2 + size + 2) return undefined;
    body += text.slice(line + 2, line + 2 + size);
    at = line + 2 + size + 2;
    if (size === 0) return { tag, body, isLast, rest: text.slice(at) };
  }
}

interface Wanted {
  readonly tag: string;
  readonly body: string;
}
/** Consumes the complete responses in the text, and compares each with the expected one. */
function takeResponses(
  text: string,
  wanted: Wanted[],
  foreign: string[],
): { readonly rest: string; readonly isLast: boolean } {
  let rest = text;
  let isLast = false;
  for (let response = readResponse(rest); response !== undefined; response = readResponse(rest)) {
    rest = response.rest;
    isLast = response.isLast;
    const want = wanted.shift();
    if (response.tag !== want?.tag || response.body !== want.body)
      foreign.push(`${want?.tag} got ${response.tag} ${response.body.slice(0, 80)}`.slice(0, 200));
  }
  return { rest, isLast };
}

export async function converseTagged(job: TaggedJob): Promise<Outcome> {
  const random = randomFrom(job.seed);
  const foreign: string[] = [];
  const breaks: string[] = [];
  const counts = { whole: 0, reset: 0, announced: 0, broken: 0 };
  const one = (index: number): Promise<void> => {
    const wanted = Array.from({ length: job.requests }, (_, i) => {
      const tag = `c${index}r${i}`;
      return { tag, body: bodyOf(tag, Math.floor(random() ** 3 * 60_000)) };
    });
    const isEarly = index % 2 === 1;
    const path = isEarly ? "/echo" : "/mirror";
    const sent = wanted.map(({ tag, body }) => requestOf(path, tag, body, random() < 0.5)).join("");
    const resetsAfter = random() < 0.25 ? Math.floor(random() * sent.length) : undefined;
    return new Promise((resolve) => {
      let text = "";
      let isLast = false;
      let at = 0;
      const socket = connect({ host: job.host, port: job.port });
      const over = (how: keyof typeof counts): void => {
        counts[how]++;
        socket.removeAllListeners("close");
        socket.on("error", () => {});
        if (how === "reset") socket.resetAndDestroy();
        else socket.destroy();
        resolve();
      };
      const broke = (why: string): void => {
        breaks.push(`c${index}r${job.requests - wanted.length} ${why}: ${text.slice(0, 200)}`);
        over("broken");
      };
      socket.on("data", (bytes) => {
        text += bytes.toString("latin1");
        if (resetsAfter !== undefined && text.length >= resetsAfter) return over("reset");
        const taken = takeResponses(text, wanted, foreign);
        text = taken.rest;
        isLast ||= taken.isLast;
        if (wanted.length === 0) over("whole");
      });
      socket.on("error", (error) => broke(`${error.message}`));
      socket.on("close", () =>
        isEarly && isLast && text === "" ? over("announced") : broke("closed"),
      );
      // Writes in pieces of random size.
      const push = (): void => {
        if (socket.destroyed || at >= sent.length) return;
        const size = 1 + Math.floor(random() * 40_000);
        socket.write(sent.slice(at, at + size), "latin1");
        at += size;
        setImmediate(push);
      };
      push();
    });
  };
  let next = 0;
  const worker = async (): Promise<void> => {
    while (next < job.connections) await one(next++);
  };
  await Promise.all(Array.from({ length: job.atOnce }, worker));
  return { ...counts, breaks: breaks.slice(0, 5), foreign: foreign.slice(0, 5) };
}

if (process.argv[2] !== undefined)
  process.stdout.write(JSON.stringify(await converseTagged(JSON.parse(process.argv[2]))));
